"""Tests that the health endpoint is exempt from policy and flow events, and that pods are not."""

from collections.abc import Iterator

import pytest

from cilia.abi.enums import DropReason, EventKind, Identity
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import INGRESS, POD_PROGRAMS, TC_ACT_SHOT, A, B, Node, W, node, populate, reset

HEALTH = A._replace(identity=Identity.HEALTH, id=0, slot=0)


@pytest.fixture(scope="module")
def loaded() -> Iterator[Node]:
    with node(programs=POD_PROGRAMS) as made:
        yield made


@pytest.fixture
def here(loaded: Node) -> Node:
    reset(loaded)
    populate(loaded)
    loaded.add_pod(HEALTH)
    return loaded


def test_health_probe_passes_without_policy_or_flow_event(here: Node) -> None:
    assert here.run("from_pod", udp(HEALTH, W), "lxc1").retval != TC_ACT_SHOT
    assert here.events() == []


def test_pod_policy_is_enforced_on_traffic_with_health_endpoint(here: Node) -> None:
    assert here.run("from_pod", udp(HEALTH, B), "lxc1").retval == TC_ACT_SHOT
    assert here.run("from_pod", udp(B, HEALTH), "lxc2").retval == TC_ACT_SHOT
    assert [event.reason for event in here.events()] == [DropReason.POLICY_DENIED] * 2
    here.allow(B, INGRESS)
    assert here.run("from_pod", udp(HEALTH, B), "lxc1").retval != TC_ACT_SHOT
    assert [event.kind for event in here.events()] == [EventKind.VERDICT]


def test_pod_with_the_health_identity_is_not_exempt_from_policy(here: Node) -> None:
    here.add_pod(HEALTH._replace(id=A.id))
    assert here.run("from_pod", udp(HEALTH, W), "lxc1").retval == TC_ACT_SHOT
