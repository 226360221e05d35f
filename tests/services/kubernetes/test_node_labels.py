"""The labels of Kubernetes Nodes reach etcd through a real ipam."""

import msgspec
import pytest

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.ipam import LabelNode, UnregisterNode
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Revised
from cilia.contracts.node_labels import NodeLabels
from cilia.runtime.errors import Refused
from laboratory.kubernetes.agents import register
from laboratory.kubernetes.fake_api.objects import node
from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.programs.services import Harness
from laboratory.wait import wait_until

ONE = NodeName("one")


def label(api: FakeApiServer, name: str, **labels: str) -> None:
    api.apply(node(name) | {"metadata": {"name": name, "labels": labels}})


async def wait_for(stage: Harness, name: str, labels: dict[str, str] | None) -> None:
    async def is_stored() -> bool:
        record = await stage.kvstore.get(Keys(stage.cluster).node_labels + name)
        return (msgspec.json.decode(record.value, type=NodeLabels).labels if record else None) == labels

    await wait_until(is_stored)


async def call(stage: Harness, name: str, request: LabelNode | UnregisterNode) -> Revision:
    return (await stage.bus.request(stage.bus.subjects.request("ipam", name), request, Revised)).revision


async def test_kubernetes_node_labels_sync_to_etcd_without_rewrites_after_failover(
    stage: Harness, api: FakeApiServer
) -> None:
    label(api, "one", rack="a", disk="")
    label(api, "two.example.org")
    async with stage.inside("ipam"):
        async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)):
            await register(stage.bus, "two.example.org", 2)
            await wait_for(stage, "two-example-org", {})
            for _ in range(2):
                await call(stage, "unregister", UnregisterNode(ONE))
                assert await stage.kvstore.get(Keys(stage.cluster).node_labels + ONE) is None
                await register(stage.bus, ONE)
                await wait_for(stage, ONE, {"rack": "a", "disk": ""})
        before = await stage.kvstore.get(Keys(stage.cluster).node_labels + ONE)
        await stage.kvstore.put(Keys(stage.cluster).node_labels + "removed", b'{"labels":{}}')
        async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)):
            await wait_for(stage, "removed", None)
            label(api, "two.example.org", rack="b")
            await wait_for(stage, "two-example-org", {"rack": "b"})
        assert await stage.kvstore.get(Keys(stage.cluster).node_labels + ONE) == before


async def test_late_and_invalid_requests_change_no_node_labels(stage: Harness) -> None:
    async with stage.inside("ipam"):
        await register(stage.bus, ONE)
        revision = await call(stage, "label", LabelNode(ONE, {"rack": "a"}))
        await call(stage, "label", LabelNode(ONE, {"rack": "a"}))
        for request, reason in (
            (LabelNode(ONE, {"rack": "b"}), "changed after revision 0"),
            (LabelNode(ONE, None, revision), "changed after revision"),
            (LabelNode(ONE, {"rack": "a;b"}, revision), "labels 'rack=a;b'"),
            (LabelNode(NodeName("two"), {}), "there is no node 'two'"),
        ):
            with pytest.raises(Refused, match=reason):
                await call(stage, "label", request)
        await wait_for(stage, ONE, {"rack": "a"})
