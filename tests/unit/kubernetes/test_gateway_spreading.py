"""Tests when a replica of a gateway is evicted, so that it moves to another node."""

from types import SimpleNamespace

import msgspec

from cilia.contracts.gateways import GATEWAY_ANNOTATION
from services.kubernetes.gateways.spreading import Spreader

TAINTED = {"taints": [{"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}]}


class Cluster:
    def __init__(self):
        self.nodes, self.pods, self.evicted = {"master": TAINTED, "a": {}}, {}, []
        self.client = SimpleNamespace(call=self.list_nodes)
        self.spreader = Spreader(self, self.pods)

    async def list_nodes(self, _request, kind):
        items = [{"metadata": {"name": name}, "spec": spec} for name, spec in self.nodes.items()]
        return msgspec.convert({"items": items}, kind)

    async def evict(self, pod):
        self.evicted.append(pod.name)
        del self.pods[pod.name]

    def start(self, name, node, ready="True"):
        metadata = {"name": name, "creationTimestamp": name, "annotations": {GATEWAY_ANNOTATION: "shop/web"}}
        status = {"conditions": [{"type": "Ready", "status": ready}]}
        self.pods[name] = {"metadata": metadata, "spec": {"nodeName": node}, "status": status}

    async def run_round(self):
        self.evicted = []
        await self.spreader.spread_once()
        return self.evicted, [*self.spreader.warnings()]


async def test_newest_replica_is_evicted_once_for_each_node_that_fits():
    cluster = Cluster()
    cluster.start("p1", "a")
    cluster.start("p2", "a")
    assert await cluster.run_round() == ([], [])
    cluster.nodes["b"] = {}
    assert await cluster.run_round() == (["p2"], [])
    assert await cluster.run_round() == ([], [])
    cluster.start("p3", "a")
    warning = "gateway shop/web: all its replicas run on a; check the free resources of the other nodes"
    assert await cluster.run_round() == ([], [warning])
    cluster.nodes["c"] = {}
    assert await cluster.run_round() == (["p3"], [])
    cluster.start("p4", "c")
    assert await cluster.run_round() == ([], [])


async def test_no_replica_is_evicted_while_another_one_is_not_ready():
    cluster = Cluster()
    cluster.nodes["b"] = {}
    cluster.start("p1", "a", ready="False")
    cluster.start("p2", "a")
    assert await cluster.run_round() == ([], [])
