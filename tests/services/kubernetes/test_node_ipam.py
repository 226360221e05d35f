"""The status of a Kubernetes Service follows the Nodes, through real components."""

from laboratory.kubernetes.agents import register
from laboratory.kubernetes.fake_api.objects import node
from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from tests.unit.kubernetes.imports.manifests import balancer, marked, with_ingress


def add_node(api: FakeApiServer, name: str, address: str, *taints: str) -> None:
    status = {"addresses": [{"type": "ExternalIP", "address": address}]}
    spec = {"taints": [{"key": each, "effect": "NoSchedule"} for each in taints]}
    api.apply(node(name) | {"metadata": {"name": name, "labels": {"edge": name}}, "spec": spec, "status": status})


async def test_service_status_lists_the_external_addresses_of_the_current_nodes(
    stage: Harness, api: FakeApiServer
) -> None:
    async def wait_for(*addresses: str) -> None:
        wanted = [{"ip": each} for each in addresses]
        await wait_until(lambda: api.get("Service", "shop/web")["status"]["loadBalancer"].get("ingress") == wanted)

    of_cilium = with_ingress(balancer(loadBalancerIP="192.0.2.9"), "198.51.100.9", is_ours=False)
    api.apply(marked(of_cilium, annotations={"io.cilium.nodeipam/match-node-labels": "edge in (one,two)"}))
    for number, name in enumerate(("one", "two", "three"), 1):
        add_node(api, name, f"198.51.100.{number}")
    async with (
        stage.inside("ipam"),
        stage.inside("loadbalancer", node_ipam="default"),
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), node_ipam="default"),
    ):
        await register(stage.bus, "one", 1)
        await register(stage.bus, "three", 3)
        await wait_for("198.51.100.1")
        await register(stage.bus, "two", 2)
        await wait_for("198.51.100.1", "198.51.100.2")
        add_node(api, "one", "198.51.100.1", "ToBeDeletedByClusterAutoscaler")
        await wait_for("198.51.100.2")
