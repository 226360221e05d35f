"""BGP objects, their Secrets, and the cluster's load-balancing defaults."""

import base64

from msgspec.json import encode

from cilia.contracts.bgp import GetPasswords, Passwords
from cilia.contracts.tables import Node
from laboratory.bgp.manifests import cluster_config, peer_config
from laboratory.wait import wait_until
from tests.unit.kubernetes.imports.manifests import service


async def test_node_gets_only_its_own_bgp_passwords(rig, monkeypatch):
    async def passwords(node, field="found"):
        bus = rig.stage.bus
        answer = await bus.request(bus.subjects.request("kubernetes", "bgp-passwords"), GetPasswords(node), Passwords)
        return getattr(answer, field)

    monkeypatch.setattr("services.kubernetes.api.secrets.CACHE_SECONDS", 0)
    for name, address in (("edge", "192.0.2.1"), ("inner", "192.0.2.2")):
        await rig.stage.kvstore.put(rig.keys.node(name), encode(Node(name, address)))
    async with rig.watcher():
        await rig.settle()
        rig.api.apply(cluster_config(nodeSelector={"matchLabels": {"kubernetes.io/hostname": "edge"}}))
        rig.api.apply(peer_config(authSecretRef="tor"))
        assert await wait_until(lambda: passwords("edge", "missing")) == {"tor": "there is no Secret kube-system/tor"}
        about, data = {"name": "tor", "namespace": "kube-system"}, {"password": base64.b64encode(b"sesame").decode()}
        rig.api.apply({"apiVersion": "v1", "kind": "Secret", "metadata": about, "data": data})
        assert (await passwords("edge"), await passwords("inner")) == ({"tor": "sesame"}, {})
        await wait_until(lambda: "cilium.io/NoMatchingNode" in rig.conditions("racks", "CiliumBGPClusterConfig"))


async def test_lb_defaults_apply_to_exposed_services_without_annotations(rig):
    defaults = {"service_forwarding": "dsr", "service_algorithm": "maglev"}
    async with rig.stage.inside("kubernetes", "a", api_kubeconfig=str(rig.api.kubeconfig), **defaults):
        rig.api.apply(service())
        assert (await rig.wait_row()).balancing.algorithm == "random"
        exposed = service(externalIPs=["198.51.100.7"])
        exposed["metadata"]["annotations"] = {"service.cilium.io/forwarding-mode": "hybrid"}
        rig.api.apply(exposed)
        balancing = (await rig.wait_row(external_ips=("198.51.100.7",))).balancing
        assert (balancing.algorithm, balancing.forwarding) == ("maglev", "hybrid")
