"""Tests which unmanaged pods are evicted, with a fake API server and a fake agent."""

from types import SimpleNamespace

import pytest

from cilia.contracts.unmanaged_pods import ManagedPods
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import BadConfig, Unavailable
from laboratory.kubernetes.fake_api.objects import node, pod
from laboratory.kubernetes.fake_api.patches import merge
from laboratory.wait import wait_until
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.resources import NODES, PODS
from services.kubernetes.api.writer import Writer
from services.kubernetes.config import UnmanagedPodsConfig
from services.kubernetes.node import read_node
from services.kubernetes.restarts import Restarter
from services.kubernetes.watches import Watches
from services.kubernetes.workloads.pods import read_pod
from tests.unit.agent.loops import running

INSTALLED = ManagedPods(since_ns=1_700_000_000 * 10**9)
NEW = {"startTime": "2024-01-01T00:00:00Z"}
READY = {"conditions": [{"type": "Ready", "status": "True"}]}


def owned_by(kind):
    return {"ownerReferences": [{"kind": kind, "name": "web", "controller": True}]}


def old(name, **changes):
    status = {"podIP": "10.0.0.9", "startTime": "2023-01-01T00:00:00Z"}
    return merge(merge(pod(f"shop/{name}"), {"metadata": owned_by("ReplicaSet"), "status": status}), changes)


class Scene:
    """A restarter, and the bus to node1's agent. The agent of the node ``silent`` is absent."""

    def __init__(self, api, watches):
        self.api, self.managed, self.is_paused, self.rounds = api, None, False, 0
        self.pods, nodes = watches.watch(PODS, read_pod), watches.watch(NODES, read_node)
        config = UnmanagedPodsConfig(restart=True, selector="!keep", interval_seconds=0.01)
        self.restarter = Restarter(config, self.pods, nodes, lambda: self.is_paused)

    async def call_node(self, name, *_, **__):
        self.rounds += name == "silent"
        if name == "silent" or not self.managed:
            raise Unavailable("agent", "no responders")
        return self.managed

    async def add(self, *pods):
        self.api.apply(*pods)
        await wait_until(lambda: f"shop/{pods[-1]['metadata']['name']}" in self.pods.objects)

    async def evicted(self, managed=INSTALLED):
        self.managed, self.rounds = managed, 0
        await wait_until(lambda: self.rounds > 3)
        return [call.key.removeprefix("shop/") for call in self.api.calls if call.of == "eviction"]


@pytest.fixture
async def scene(api):
    api.apply(node("node1"), node("cordoned") | {"spec": {"unschedulable": True}}, node("silent"))
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        watches = Watches(client, Metrics())
        scene = Scene(api, watches)
        term = SimpleNamespace(bus=scene, api=Writer(client, lambda: True))
        async with running(*watches.loops().values(), lambda: scene.restarter.run(term)):
            yield scene


async def test_only_old_unmanaged_pod_that_a_controller_replaces_is_evicted(scene, api):
    await scene.add(
        old("host", spec={"hostNetwork": True}, status={"podIPs": [{"ip": "192.0.2.1"}]}),
        old("static", metadata=owned_by("Node")),
        old("bare", metadata={"ownerReferences": None}),
        old("job", spec={"restartPolicy": "Never"}),
        old("unselected", metadata={"labels": {"keep": "yes"}}),
        old("ending", metadata={"deletionTimestamp": "2024-01-01T00:00:00Z"}),
        old("starting", status={"podIP": None}),
        old("replacement", status=NEW),
        *(old(name, spec={"nodeName": name}) for name in ("silent", "cordoned")),
        old("managed"),
        old("web"),
    )
    uids = frozenset({api.get("Pod", "shop/managed")["metadata"]["uid"]})
    assert await scene.evicted(ManagedPods(tuple(uids), INSTALLED.since_ns)) == ["web"]
    assert {each.split()[1] for each in scene.restarter.warnings} == {"shop/static", "shop/bare", "shop/job"}


async def test_no_pod_is_evicted_during_a_recovery_or_while_its_node_prefers_another_network(scene):
    await scene.add(old("web"))
    assert not await scene.evicted(ManagedPods(since_ns=INSTALLED.since_ns, obstacle="it prefers Multus"))
    assert scene.restarter.warnings[0].endswith("it prefers Multus")
    scene.is_paused = True
    assert not await scene.evicted()
    scene.is_paused = False
    assert await scene.evicted() == ["web"]


async def test_second_ready_pod_of_a_workload_is_evicted_after_the_first_has_a_ready_replacement(scene):
    await scene.add(old("a", status=READY), old("b", status=READY))
    assert len(await scene.evicted()) == 1
    await scene.add(old("c", status=NEW))
    assert len(await scene.evicted()) == 1
    await scene.add(old("d", status=NEW | READY))
    assert sorted(await scene.evicted()) == ["a", "b"]


async def test_disruption_budget_delays_the_eviction_but_no_other_request(scene, api):
    api.refuse("create", "pods", 429, times=10**6, retry_after=3600)
    await scene.add(old("web"))
    assert len(await scene.evicted()) > 1
    assert api.get("Pod", "shop/web")
    assert scene.restarter.warnings
    api.faults.clear()
    await wait_until(lambda: not api.get("Pod", "shop/web") and not scene.restarter.warnings)


@pytest.mark.parametrize(("name", "value"), [("selector", "a b"), ("interval_seconds", 0)])
def test_invalid_unmanaged_pods_setting_is_refused_by_name(name, value):
    with pytest.raises(BadConfig, match=f"unmanaged_pods.{name}.*{value}"):
        UnmanagedPodsConfig(**{name: value})
