"""Tests the exchange of nodes and pods with Cilium's objects, with a real ipam and identity."""

from contextlib import asynccontextmanager, suppress

import pytest

from cilia.contracts.encryption import IPAM_ENCRYPTION_CHANGE, ChangeEncryption, Phase
from cilia.contracts.ipam import IPAM_REGISTER, RegisterNode
from cilia.contracts.messages import Empty
from cilia.contracts.migration import KUBERNETES_CILIUM_ENDPOINT, NETWORK_LABEL, AwaitCiliumEndpoint
from cilia.contracts.replicas import REPLICA_STATUS
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, NODES, STALE_NODES
from cilia.contracts.workloads import MACHINES
from cilia.runtime.errors import Refused, Unavailable
from laboratory.kubernetes.agents import register
from laboratory.kubernetes.fake_api.objects import namespace, node, pod
from laboratory.wait import wait_until
from services.kubernetes.tables import TableStore
from tests.services.kubernetes.test_exports import publish
from tests.unit.agent.loops import running

BLOCK, ROUTER = "10.244.7.0/24", "10.244.7.99"


def cilium_object(kind, key, **fields):
    where, _, name = key.rpartition("/")
    metadata = {"name": name} | ({"namespace": where} if where else {}) | fields.pop("metadata", {})
    return {"apiVersion": "cilium.io/v2", "kind": kind, "metadata": metadata, **fields}


def cilium_node(name, block=BLOCK, router=ROUTER):
    addresses = [{"type": "InternalIP", "ip": "192.0.2.7"}, {"type": "CiliumInternalIP", "ip": router}]
    spec = {"addresses": addresses, "ipam": {"podCIDRs": [block]}, "health": {"ipv4": "10.244.7.3"}}
    return cilium_object("CiliumNode", name, spec=spec)


def cilium_endpoint(api, key, address, number=5):
    owner = {"kind": "Pod", "uid": api.get("Pod", key)["metadata"]["uid"]}
    status = {"id": number, "identity": {"id": 4711}, "networking": {"addressing": [{"ipv4": address}]}}
    return cilium_object("CiliumEndpoint", key, metadata={"ownerReferences": [owner]}, status=status)


class Tables:
    def __init__(self, bus):
        by_key = (NODES, STALE_NODES, MACHINES, IDENTITIES)
        self.stores = [TableStore(bus, table, lambda key, _: str(key)) for table in by_key]
        self.stores.append(TableStore(bus, ENDPOINTS, lambda _, row: row.name))
        self.nodes, self.stale, self.machines, self.identities, self.pods = (each.objects for each in self.stores)

    def labels_of(self, name):
        identity = name in self.pods and self.identities.get(str(self.pods[name].identity))
        return set(identity.labels) if identity else set()


def component(stage, api, **settings):
    return stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), exports_per_second="200", **settings)


@asynccontextmanager
async def control_plane(stage, **of_ipam):
    tables = Tables(stage.bus)
    async with (
        stage.inside("ipam", **of_ipam),
        stage.inside("identity"),
        running(*(each.run for each in tables.stores)),
    ):
        yield tables


async def test_pods_of_cilium_get_rows_that_follow_their_labels(stage, api):
    api.apply(node("old.lan"), cilium_node("old.lan"), namespace("shop"), pod("shop/web", "old.lan", app="web"))
    api.apply(cilium_endpoint(api, "shop/web", "10.244.7.1"))
    async with control_plane(stage) as tables, component(stage, api, beside_cilium="true"):
        await wait_until(lambda: "k8s:app=web" in tables.labels_of("web"))
        row, member = tables.pods["web"], tables.nodes["old-lan"]
        assert (row.ipv4, row.is_on_cilium, member.runs_cilium, member.gateways) == (
            "10.244.7.1",
            True,
            True,
            (ROUTER,),
        )
        api.apply(namespace("shop", team="a"))
        await wait_until(lambda: "k8s:io.cilium.k8s.namespace.labels.team=a" in tables.labels_of("web"))
        api.delete("Pod", "shop/web")  # its successor must not get the address of the remaining object
        api.apply(pod("shop/web", "old.lan", app="other"))
        await wait_until(lambda: "web" not in tables.pods)
        api.apply(cilium_endpoint(api, "shop/web", "10.244.7.2", 6))
        await wait_until(lambda: "k8s:app=other" in tables.labels_of("web"))
        assert not [call for call in api.writes if call.plural.startswith("cilium")]


async def test_own_pod_gets_ciliums_identity_for_its_labels(stage, api):
    labels = {
        "k8s:app": "web",
        "k8s:io.kubernetes.pod.namespace": "shop",
        "k8s:io.cilium.k8s.policy.cluster": stage.cluster,
    }
    labels["k8s:io.cilium.k8s.namespace.labels.kubernetes.io/metadata.name"] = "shop"
    api.apply(cilium_object("CiliumIdentity", "4711", **{"security-labels": labels}))
    api.apply(
        node("new", **{NETWORK_LABEL: "cilia"}), pod("shop/web", "new", app="web"), pod("shop/db", "new", app="db")
    )

    def labels_in_cilium(key):
        number = api.get("CiliumEndpoint", key).get("status", {}).get("identity", {}).get("id")
        return api.get("CiliumIdentity", str(number)).get("security-labels")

    async with control_plane(stage), component(stage, api, beside_cilium="true"):
        member = await register(stage.bus, "new")
        for number, name in enumerate(("web", "db"), 1):
            row = await publish(stage, member, f"shop/{name}", number, app=name)
            await stage.bus.call(
                KUBERNETES_CILIUM_ENDPOINT, AwaitCiliumEndpoint("new", "shop", name, row.ipv4), timeout=10
            )
            assert labels_in_cilium(f"shop/{name}") == labels | {"k8s:app": name}
        assert len(api.all("CiliumIdentity")) == 2
        api.delete("CiliumIdentity", "4711")
        await wait_until(lambda: labels_in_cilium("shop/web") == labels)


async def test_moved_node_keeps_its_block_and_can_go_back(stage, api):
    api.apply(node("one", "10.244.9.0/24"), cilium_node("one"))
    async with control_plane(stage, stale_seconds="0.5") as tables, component(stage, api, beside_cilium="true"):
        await wait_until(lambda: "one" in tables.nodes and "one" in tables.machines)
        assert tables.machines["one"].cilium_cidrs == (BLOCK,)
        with pytest.raises(Refused, match="one still runs Cilium"):
            await stage.bus.call(IPAM_ENCRYPTION_CHANGE, ChangeEncryption(phase=Phase.STRICT))
        api.apply(node("one", **{NETWORK_LABEL: "cilia"}))
        await wait_until(lambda: (NETWORK_LABEL, "cilia") in tables.machines["one"].labels)
        assert not tables.stale
        await stage.bus.call(IPAM_REGISTER, RegisterNode("one", "192.0.2.7", assigned=(BLOCK,), in_kubernetes="one"))
        await wait_until(lambda: "health" not in api.get("CiliumNode", "one")["spec"])
        assert api.get("CiliumNode", "one")["spec"]["addresses"][1:] == [
            {"type": "CiliumInternalIP", "ip": "10.244.7.1"}
        ]
        await wait_until(lambda: "one" in tables.stale)
        api.apply(node("one"))
        await wait_until(lambda: tables.nodes["one"].runs_cilium and not tables.stale)
        assert tables.nodes["one"].pod_cidrs == (BLOCK,)


async def test_status_names_a_node_outside_the_pod_network(stage, api):
    api.apply(node("far"), cilium_node("far", "10.0.1.0/24", "10.0.1.9"))

    async def warnings():
        with suppress(Unavailable):
            return (await stage.bus.call(REPLICA_STATUS.of("kubernetes"), Empty())).warnings
        return ()

    async with control_plane(stage), component(stage, api, beside_cilium="true"):
        (warning,) = await wait_until(warnings)
    assert "far, which runs Cilium" in warning
    assert "10.0.1.0/24" in warning


async def test_nodes_of_cilium_are_removed_when_the_migration_is_turned_off(stage, api):
    api.apply(node("one"), cilium_node("one"))
    async with control_plane(stage) as tables:
        async with component(stage, api, beside_cilium="true"):
            await wait_until(lambda: "one" in tables.nodes)
        async with component(stage, api):
            await wait_until(lambda: not tables.nodes)
            assert await stage.bus.call(KUBERNETES_CILIUM_ENDPOINT, AwaitCiliumEndpoint("one", "a", "b", "10.0.0.1"))
