"""Tests that the agent and the BPF programs agree on the coarse clock that timestamps flows."""

import time

import pytest

from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP, CoarseClock
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import EGRESS, INGRESS, A, B, Node

SLACK = 25
"""Ticks by which a processor of a busy host may be late to count them."""


def test_bpf_clock_tick_rate_matches_agent(here: Node) -> None:
    clock = CoarseClock(here.objects.program("read_clock"))
    before = time.monotonic()
    first = clock.now()
    begun = time.monotonic()
    time.sleep(1)
    ended = time.monotonic()
    last = clock.now()
    after = time.monotonic()
    ticks = (last - first) % TICKS_WRAP
    assert (ended - begun) * TICKS_PER_SECOND - SLACK <= ticks <= (after - before) * TICKS_PER_SECOND + SLACK


def test_flow_timestamps_match_agent_clock(here: Node) -> None:
    clock = CoarseClock(here.objects.program("read_clock"))
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    before = clock.now()
    here.run("from_pod", tcp(A, B), "lxc1")
    after = clock.now()
    assert (here.flow()[1].last_seen - before) % TICKS_WRAP <= (after - before) % TICKS_WRAP
    assert (here.flow()[1].started - before) % TICKS_WRAP <= (after - before) % TICKS_WRAP


@pytest.mark.parametrize("started", [7, 0], ids=["long ago", "by a version that didn't note it"])
def test_flow_start_time_survives_policy_change_and_resets_for_new_connection(here: Node, started: int) -> None:
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    here.run("from_pod", tcp(A, B), "lxc1")
    key, entry = here.flow()
    here.flows.update(key, entry._replace(started=started))
    here.realise(B.slot, 9)
    here.run("from_pod", tcp(A, B, flags="R"), "lxc1")
    assert here.flow()[1].generation != entry.generation
    assert here.flow()[1].started == started
    here.run("from_pod", tcp(A, B), "lxc1")
    assert here.flow()[1].started != started
