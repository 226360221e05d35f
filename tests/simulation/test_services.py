"""Tests Services under simulated control-plane faults, and that the simulation detects wrong
results.
"""

import pytest

from laboratory.simulation.world.history import parse
from laboratory.simulation.world.simulation import simulate
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.balancer.subsystem import BalancerSubsystem

BEGINNING = """
0 pod node1 w1 a
0 pod node2 w2 a
0 pod node3 w3 b
1 expose s1 a Cluster
1 expose s2 b Local
"""


def failure_of(history: str) -> str:
    return simulate(1, parse(BEGINNING + history), heal_seconds=20).failure


def test_service_maps_converge_after_leader_kill_agent_kill_and_restore() -> None:
    assert not failure_of("""
        2 backup
        3 kill node2
        3 kill leader:loadbalancer
        4 relabel w1 b
        4 withdraw s1
        5 expose s3 b Cluster
        6 start node2
        8 restore
        9 gone w3
    """)


def test_simulation_detects_stale_service_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    feed = ServiceDirectory.feed_backends
    monkeypatch.setattr(ServiceDirectory, "feed_backends", lambda self, upserts, _: feed(self, upserts, ()))
    assert "has the services" in failure_of("2 gone w1\n3 within 1")


def test_simulation_detects_agent_acknowledging_unprogrammed_service(monkeypatch: pytest.MonkeyPatch) -> None:
    async def at_once(*_: object) -> None:
        pass

    monkeypatch.setattr(BalancerSubsystem, "_wait_programmed", at_once)
    monkeypatch.setattr(ServiceDirectory, "feed_services", lambda *_: None)
    assert "as None, not as one of" in failure_of("")
