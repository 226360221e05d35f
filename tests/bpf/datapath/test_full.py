"""Tests how new and established flows are handled when the conntrack table is full."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from cilia.abi.enums import DropReason, EventKind, Hook
from cilia.abi.structs import Ct4Key
from cilia.kernel.datapath.clock import CoarseClock
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import (
    EGRESS,
    INGRESS,
    POD_PROGRAMS,
    SIZES,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    A,
    B,
    Node,
    node,
    populate,
)
from services.agent.core.conntrack.quota import FlowQuota

pytestmark = pytest.mark.usefixtures("one_cpu")
SLOTS = 12
"""So few that all are the sample of an eviction."""
KNOWN, FRESH = tcp(A, B, 40000, flags="A"), tcp(A, B, 40001)


@pytest.fixture
def full() -> Iterator[Node]:
    """A node whose table holds one connection that is in use, and others that idle."""
    with node(max_entries=SIZES | {"cilia_ct4": SLOTS}, programs=POD_PROGRAMS) as here:
        populate(here)
        here.allow(A, EGRESS)
        here.allow(B, INGRESS)
        for port in range(40000, 40000 - SLOTS, -1):
            here.run("from_pod", tcp(A, B, port), "lxc1")
        idle = {key: entry for key, entry in here.flows.items() if 40000 not in key.port}
        here.flows.delete_many(idle)
        here.flows.update_many(
            (key, entry._replace(last_seen=(entry.last_seen - 1000) % 2**32)) for key, entry in idle.items()
        )
        here.events()
        yield here


def hold_quotas(here: Node) -> None:
    """Have quotas hold that take the table to be empty."""
    with closing(FlowQuota(here.objects, share=1, sweep_seconds=300)) as quota:
        quota.end_sweep(quota.begin_sweep(), CoarseClock(here.objects.program("read_clock")).now())


def ports(here: Node) -> set[int]:
    keys: Iterator[Ct4Key] = here.flows.keys()
    return {port for key in keys for port in key.port}


def test_full_conntrack_with_quotas_drops_new_flows_and_passes_established(full: Node) -> None:
    hold_quotas(full)
    ran = full.run("from_pod", FRESH, "lxc1")
    (event,) = full.events()
    assert (ran.retval, ran.packet) == (TC_ACT_SHOT, FRESH)
    assert (event.kind, event.reason, event.port) == (EventKind.DROP, DropReason.CT_CREATE, (40001, 80))
    assert full.counted(DropReason.CT_CREATE, Hook.FROM_POD) == 1
    assert full.run("from_pod", KNOWN, "lxc1").retval == TC_ACT_REDIRECT


def test_full_conntrack_evicts_idle_flow_while_agent_is_down(full: Node) -> None:
    assert full.run("from_pod", FRESH, "lxc1").retval == TC_ACT_REDIRECT
    assert ports(full) >= {40000, 40001}
    assert len(full.flows.items()) == SLOTS


def test_established_flow_is_reevaluated_when_conntrack_is_full(full: Node) -> None:
    hold_quotas(full)
    full.realise(B.slot, 2)
    assert full.run("from_pod", KNOWN, "lxc1").retval == TC_ACT_REDIRECT
    assert [event.kind for event in full.events()] == [EventKind.VERDICT]
