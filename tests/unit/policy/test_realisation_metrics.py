"""Tests the metrics that show the rollout progress of the latest policy revision."""

import asyncio
import re

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.realisation import NodeRealised, Realised
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.diagnostics.metrics import Metrics
from services.policy.realisation.metrics import NewestRevision, PropagationHistogram, register_metrics
from tests.fakes.clock import in_fake_time, settle


def progress(revision: int, *stragglers: str, **milliseconds: float) -> Realised:
    nodes = tuple(NodeRealised(NodeName(node), 1, time) for node, time in milliseconds.items())
    return Realised(Revision(revision), not stragglers, nodes, tuple(map(NodeName, stragglers)))


def after(*looks: Realised, is_leading: bool = True) -> PropagationHistogram:
    propagation = PropagationHistogram(lambda revision: f"00-{revision:032x}-{1:016x}-01", lambda: is_leading)
    for look in looks:
        propagation.record_samples(look)
    return propagation


def test_policy_rollout_gauges_describe_newest_revision() -> None:
    metrics, newest = Metrics(), progress(7, "x", a=250, b=500)
    register_metrics(metrics, lambda: newest, after(newest))
    assert dict(re.findall(r"^cilia_policy_(\w+) (\S+)$", metrics.prometheus().decode(), re.MULTILINE)) == {
        "realised_nodes": "2.0",
        "stragglers": "1.0",
        "propagation_seconds_count": "2.0",
        "propagation_seconds_sum": "0.75",
    }


def test_policy_rollout_latency_is_recorded_once_per_node_and_revision_with_exemplar() -> None:
    histogram = after(progress(7, "b", a=250), progress(7, a=250, b=4000), progress(8, a=500)).histogram
    assert (sum(histogram.counts), histogram.sum) == (3, 4.75)
    assert {each.value: int(each.trace_id, 16) for each in histogram.exemplars.values()} == {0.25: 7, 4: 7, 0.5: 8}


def test_policy_rollout_latency_ignores_node_that_gets_its_first_pod_later() -> None:
    assert after(progress(7, "b", a=250), progress(7, "b", a=250, c=3_600_000)).histogram.sum == 0.25


def test_policy_rollout_latency_lost_in_restart_is_not_recorded() -> None:
    assert not any(after(progress(7, a=0)).histogram.counts)


def test_only_leader_records_policy_rollout_latency() -> None:
    assert not any(after(progress(7, a=250), is_leading=False).histogram.counts)


@in_fake_time
async def test_policy_rollout_progress_is_polled_until_complete() -> None:
    revision, late, looks, progressed = Revision(7), ["n1"], list[int](), Broadcast()

    async def find(asked: Revision) -> Realised:
        looks.append(asked)
        return Realised(asked, not late, stragglers=tuple(map(NodeName, late)))

    found = list[Realised]()
    newest = NewestRevision(lambda: revision, find, progressed, found.append)
    following = asyncio.create_task(newest.track_progress())
    await settle()
    assert newest.progress.stragglers == ("n1",)
    late.clear()
    await asyncio.sleep(5)
    assert (newest.progress.complete, looks) == (True, [7, 7])
    progressed.notify()
    await asyncio.sleep(5)
    assert looks == [7, 7]
    revision = Revision(8)
    progressed.notify()
    await settle()
    assert newest.progress.revision == 8
    assert [each.revision for each in found] == [7, 7, 8]
    following.cancel()
