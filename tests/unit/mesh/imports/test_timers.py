"""Tests the timeouts for a silent remote cluster, which count only time that a leader has
observed.
"""

from cilia.contracts.mesh import Reach, Remote, Standing
from services.mesh.imports.timers import Timers
from tests.unit.mesh.imports.exports import membership

REMOTE = Remote(membership(), ("there:2379",), drain_seconds=60, forget_seconds=300)
READY = Standing(Reach.READY, since_ns=1, has_been_ready=True)


def tick(timers: Timers, seconds: float = 1.0, *, has_pulsed: bool = False, now_ns: int = 10**12) -> Standing:
    timers.tick(seconds, has_pulsed=has_pulsed, contradiction="", trouble="no route", now_ns=now_ns)
    return timers.standing


def test_remote_cluster_without_heartbeats_is_drained_then_removed() -> None:
    """A short partition changes nothing; a long one drains backends and then removes them."""
    timers = Timers(REMOTE, READY, 10)
    states = [(tick(timers).reach, timers.standing.is_draining, timers.is_forgotten) for _ in range(300)]
    firsts = {state: states.index(state) + 1 for state in states}
    assert list(firsts.values()) == [1, 10, 60, 300]
    assert (timers.standing.since_ns, timers.age_seconds) == (10**12 - 10**10, 300)
    assert tick(timers, has_pulsed=True, now_ns=1) == READY
    assert not timers.is_forgotten


def test_remote_cluster_status_is_rarely_rewritten_to_etcd() -> None:
    timers = Timers(REMOTE, READY, 10)
    assert {tick(timers, has_pulsed=each % 5 == 0) for each in range(100)} == {READY}
    assert len({id(standing) for standing in [tick(timers) for _ in range(3600)]}) < 70


def test_leader_changes_do_not_affect_remote_cluster_drain_timer() -> None:
    """Their wall clocks are hours apart."""
    standing, seconds = READY, 0
    while not standing.is_draining:
        timers = Timers(REMOTE, standing, 10)
        for _ in range(15):
            if not standing.is_draining:
                standing, seconds = tick(timers, now_ns=(seconds % 7) * 10**13), seconds + 1
    assert 60 <= seconds <= 70


def test_local_process_stall_does_not_count_toward_remote_cluster_timeout() -> None:
    assert tick(Timers(REMOTE, READY, 10), 3600) == READY


def test_never_synced_remote_cluster_reports_no_time_since_last_contact() -> None:
    timers = Timers(REMOTE, Standing(), 10)
    assert {tick(timers).reach for _ in range(20)} == {Reach.CONNECTING}
    assert (timers.age_seconds, timers.standing.reason) == (None, "no route")


def test_mesh_disconnect_drains_remote_cluster_until_reconnected() -> None:
    timers = Timers(Remote(membership(), (), leave_seconds=5), READY, 10)
    states = [(tick(timers, has_pulsed=True).is_draining, timers.has_left) for _ in range(5)]
    assert states == [(True, False)] * 4 + [(True, True)]
    assert tick(Timers(REMOTE, timers.standing, 10), has_pulsed=True) == READY
