"""Tests per-endpoint conntrack quotas, which limit an endpoint to a share of the free entries."""

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import pytest

from cilia.abi import maps
from cilia.abi.enums import DropReason, Hook
from cilia.abi.offsets import FlowAccountOffset
from cilia.contracts.agent import LoopStatus
from cilia.kernel.datapath.array_memory import ArrayMemory
from cilia.kernel.datapath.clock import CoarseClock
from laboratory.datapath.packets import tcp, udp
from laboratory.datapath.rig import (
    A6,
    B6,
    EGRESS,
    INGRESS,
    POD_PROGRAMS,
    SIZES,
    TC_ACT_OK,
    TC_ACT_REDIRECT,
    A,
    B,
    Node,
    Pod,
    W,
    node,
    populate,
)
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.conntrack.pressure import QuotaPressure
from services.agent.core.conntrack.quota import FlowQuota
from services.agent.core.conntrack.settings import TimeoutConfig

ENTRIES = 1024
SHARE = 0.25
FAIR = 179
"""A quarter of what is then free of the 896 entries that the table holds before it evicts any."""
HALF = 99
"""An eighth of what is then free."""
OUT, IN = 2, 0
SWEEP_SECONDS = 900
"""Quotas lapse after a few missed sweeps, and a test takes minutes in an emulated guest."""


class Agent:
    """Sweeps and quotas of an agent, over a loaded data plane."""

    def __init__(self, here: Node) -> None:
        self.here = here
        self.clock = CoarseClock(here.objects.program("read_clock"))
        self.quota = FlowQuota(here.objects, share=SHARE, sweep_seconds=SWEEP_SECONDS)
        self.gc = ConntrackGc(here.objects, self.quota, TimeoutConfig(), SWEEP_SECONDS, self.clock.now)

    def close(self) -> None:
        self.gc.close()
        self.quota.close()

    def leave(self) -> None:
        """Be away for longer than the programs count on the last sweep."""
        with self.here.objects.map(maps.FLOW_ACCOUNT) as account, ArrayMemory(account) as memory:
            lease = memory.load_u32(0, FlowAccountOffset.LEASE)
            memory.store_u32(0, (self.clock.now() - 2 * lease) % 2**32, FlowAccountOffset.LAST_SWEPT)

    def held(self, pod: Pod, direction: int = OUT, family: int = 0) -> int:
        return self.quota.flow_count(pod.id * 4 + direction + family)


@pytest.fixture
def agent(request: pytest.FixtureRequest) -> Iterator[Agent]:
    """An indirect parameter names the programs to load."""
    with ExitStack() as stack:
        here = stack.enter_context(
            node(
                max_entries=SIZES | {"cilia_ct4": ENTRIES, "cilia_ct6": ENTRIES},
                programs=getattr(request, "param", POD_PROGRAMS),
            )
        )
        populate(here)
        for pod in (A, B):
            here.allow(pod, EGRESS)
            here.allow(pod, INGRESS)
        made = Agent(here)
        stack.callback(made.close)
        yield made


def open_flows(here: Node, source: Pod, destination: Pod, count: int, device: str = "lxc1", first: int = 1) -> int:
    """Begin flows from as many ports; return how many passed."""
    passed = 0
    for port in range(first, first + count):
        passed += here.run("from_pod", udp(source, destination, port), device).retval in (TC_ACT_REDIRECT, TC_ACT_OK)
        if port % 64 == 0:
            here.events()
    here.events()
    return passed


async def test_conntrack_quota_stops_one_pod_from_filling_table(agent: Agent) -> None:
    await agent.gc.sweep()
    passed = open_flows(agent.here, A, B, ENTRIES)
    assert abs(passed - FAIR) <= 1
    assert agent.held(A) == len(agent.here.flows.items()) == passed < ENTRIES / 4
    assert agent.here.counted(DropReason.CT_QUOTA, Hook.FROM_POD) == ENTRIES - passed
    assert open_flows(agent.here, B, A, 100, "lxc2", first=50_000) == 100
    assert open_flows(agent.here, A6, B6, 100) == 100


async def test_flow_counts_once_against_conntrack_quota(agent: Agent) -> None:
    await agent.gc.sweep()
    here = agent.here
    for revision in (7, 8):
        here.run("from_pod", tcp(A, B), "lxc1")
        here.run("from_pod", tcp(B, A, 80, 40000), "lxc2")
        here.realise(B.slot, revision)
    here.run("from_pod", tcp(A, B, flags="R"), "lxc1")
    here.run("from_pod", tcp(A, B), "lxc1")
    assert (agent.held(A), agent.held(B), agent.held(B, IN)) == (1, 0, 0)


@pytest.mark.parametrize("agent", [POD_PROGRAMS | {"from_uplink"}], ids=["uplink"], indirect=True)
async def test_inbound_flows_count_against_separate_ingress_conntrack_quota(
    agent: Agent,
) -> None:
    await agent.gc.sweep()
    for port in range(1, 11):
        assert agent.here.run("from_uplink", udp(W, A, port), "uplink").retval == TC_ACT_REDIRECT
    assert (agent.held(A, IN), agent.held(A)) == (10, 0)


async def test_removed_flows_free_conntrack_quota(agent: Agent) -> None:
    await agent.gc.sweep()
    open_flows(agent.here, A, B, ENTRIES)
    agent.gc.purge(0xFFFF_0A01_000A)
    await agent.gc.sweep()
    assert (agent.held(A), agent.here.flows.items()) == (0, [])
    assert open_flows(agent.here, A, B, 100) == 100


async def test_flows_created_during_conntrack_gc_count_once_against_quota(agent: Agent) -> None:
    open_flows(agent.here, A, B, 50)
    tally = agent.quota.begin_sweep()
    open_flows(agent.here, A, B, 30, first=1000)
    for _, entry in agent.here.flows.items():
        tally.count_flow(A.id * 4 + OUT, entry, is_dead=False)
    agent.quota.end_sweep(tally, agent.clock.now())
    assert agent.held(A) == 80


async def test_flows_created_at_conntrack_gc_start_count_against_quota(
    agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A flood would fill the table through such a gap, and its flows would stay."""
    read = ArrayMemory.copy

    def copy_under_load(memory: ArrayMemory) -> bytes:
        open_flows(agent.here, A, B, 20, first=1000)
        copied = read(memory)
        open_flows(agent.here, A, B, 20, first=2000)
        return copied

    monkeypatch.setattr(ArrayMemory, "copy", copy_under_load)
    await agent.gc.sweep()
    assert agent.held(A) >= len(agent.here.flows.items()) == 40
    monkeypatch.setattr(ArrayMemory, "copy", read)
    await agent.gc.sweep()
    assert agent.held(A) == 40


@pytest.mark.parametrize("answered", [False, True])
async def test_conntrack_filled_during_agent_downtime_recovers_quickly(agent: Agent, answered: bool) -> None:
    """The flood goes on, so that none of its flows idles; those that somebody answered go last."""
    here = agent.here
    agent.leave()
    assert open_flows(here, B, A, 10, "lxc2", first=50_000) == 10
    assert open_flows(here, A, B, ENTRIES) == ENTRIES
    if answered:
        evicted, kept = here.flows.items()[:150], here.flows.items()[150:]
        here.flows.delete_many([key for key, _ in evicted])  # the kernel makes room by the batch
        for key, _ in kept:
            here.run("from_pod", udp(B, A, *reversed(key.port)), "lxc2")
    for _ in range(2 + answered):
        await agent.gc.sweep()
        here.events()
    assert agent.held(A) <= FAIR
    assert open_flows(here, B, A, 100, "lxc2", first=60_000) == 100


async def test_conntrack_gc_corrects_wrong_quota_usage(agent: Agent) -> None:
    open_flows(agent.here, A, B, 50)
    key, _ = agent.here.flows.items()[0]
    agent.here.flows.delete(key)  # as the kernel may, and tells nobody
    await agent.gc.sweep()
    assert agent.held(A) == 49


async def test_conntrack_quotas_are_off_while_agent_is_down(agent: Agent) -> None:
    await agent.gc.sweep()
    agent.leave()
    assert open_flows(agent.here, A, B, ENTRIES // 2) == ENTRIES // 2


HANDSHAKE = [("client", "S", 1, 0), ("server", "SA", 1, 2), ("client", "A", 2, 2)]
CLOSINGS = {
    "server first": [("server", "FA", 2, 2), ("client", "FA", 2, 3), ("server", "A", 3, 3)],
    "four segments": [("client", "FA", 2, 2), ("server", "A", 2, 3), ("server", "FA", 2, 3), ("client", "A", 3, 3)],
    "simultaneous": [("client", "FA", 2, 2), ("server", "FA", 2, 2), ("server", "A", 3, 3), ("client", "A", 3, 3)],
    "late ack": [("server", "FA", 2, 2), ("client", "FA", 2, 2), ("client", "A", 3, 3), ("server", "A", 3, 3)],
    "reset": [("server", "R", 2, 0)],
}


def connect_and_close(here: Node, port: int, closing: str = "server first") -> int:
    """Have A connect to B and close; return how many of the packets passed."""
    ends = {"client": ("lxc1", A, B, port, 80), "server": ("lxc2", B, A, 80, port)}
    passed = 0
    for sender, flags, seq, ack in HANDSHAKE + CLOSINGS[closing]:
        device, source, destination, sport, dport = ends[sender]
        frame = tcp(source, destination, sport, dport, flags, seq=seq, ack=ack)
        passed += here.run("from_pod", frame, device).retval == TC_ACT_REDIRECT
    here.events()
    return passed


@pytest.mark.parametrize("closing", CLOSINGS)
async def test_closed_connections_free_conntrack_entries_without_gc(agent: Agent, closing: str) -> None:
    await agent.gc.sweep()
    passed = {connect_and_close(agent.here, 2000 + number, closing) for number in range(FAIR + 40)}
    assert passed == {len(HANDSHAKE + CLOSINGS[closing])}
    assert agent.held(A) == len(agent.here.flows.items()) == HALF
    await agent.gc.sweep()
    assert agent.held(A) == len(agent.here.flows.items())


async def test_connections_closed_during_conntrack_gc_do_not_count_against_quota(agent: Agent) -> None:
    await agent.gc.sweep()
    open_flows(agent.here, A, B, HALF)
    tally = agent.quota.begin_sweep()
    found = agent.here.flows.items()
    for number in range(20):
        connect_and_close(agent.here, 2000 + number)
    for _, entry in found:
        tally.count_flow(A.id * 4 + OUT, entry, is_dead=False)
    for number in range(20):
        connect_and_close(agent.here, 3000 + number)
    agent.quota.end_sweep(tally, agent.clock.now())
    assert agent.held(A) == len(agent.here.flows.items()) == HALF


async def test_agent_is_notified_when_endpoint_nears_conntrack_quota(agent: Agent) -> None:
    await agent.gc.sweep()
    open_flows(agent.here, A, B, FAIR // 2)
    assert not agent.quota.take_pressure()
    open_flows(agent.here, A, B, FAIR // 2, first=5000)
    assert [agent.quota.take_pressure() for _ in range(2)] == [True, False]


def send(here, sender, port, flags):
    ends = ("lxc1", A, B, port, 80) if sender == "client" else ("lxc2", B, A, 80, port)
    passed = here.run("from_pod", tcp(*ends[1:], flags), ends[0]).retval == TC_ACT_REDIRECT
    if port % 64 == 0:
        here.events()
    return passed


@pytest.mark.parametrize("is_agent_down", [False, True])
async def test_syn_flood_replaces_only_half_open_flows(agent, is_agent_down):
    here, established = agent.here, range(1000, 1040)
    await agent.gc.sweep()
    for port in established:
        assert all(send(here, sender, port, flags) for sender, flags, _, _ in HANDSHAKE)
    for port in range(50_000, 50_020):
        here.run("from_pod", tcp(B, A, port, 81), "lxc2")
    if is_agent_down:
        agent.leave()
    assert all(send(here, "client", port, "S") for port in range(2000, 2000 + 2 * ENTRIES))
    ports = {port for key, _ in here.flows.items() for port in key.port}
    assert ports >= {*established}
    if not is_agent_down:
        assert ports >= {*range(50_000, 50_020)}, "another quota's half-open flows stay"
        assert agent.held(A) == len(here.flows.items()) - 20 <= FAIR


async def test_quota_that_is_full_of_established_connections_admits_no_more(agent):
    await agent.gc.sweep()
    passed = [all(send(agent.here, *each[:1], port, each[1]) for each in HANDSHAKE) for port in range(1000, 1300)]
    assert passed == sorted(passed, reverse=True)
    assert abs(sum(passed) - FAIR) <= 1


async def test_pod_is_reported_although_the_sweep_has_freed_its_quota(agent):
    now, dropped = 0, partial(agent.here.counted, DropReason.CT_QUOTA, Hook.FROM_POD)
    pressure = QuotaPressure(lambda: {A.id: "shop/web"}, dropped, lambda: now)
    await agent.gc.sweep()
    passed = open_flows(agent.here, A, B, ENTRIES)
    agent.gc.purge(0xFFFF_0A01_000A)
    await agent.gc.sweep()
    pressure.record_sweep(agent.quota.pressed)
    assert (agent.quota.crowded, pressure.status(0)) == (
        set(),
        LoopStatus("flow quota", 0, 1, ENTRIES - passed, "shop/web"),
    )
    now = 60
    await agent.gc.sweep()
    pressure.record_sweep(agent.quota.pressed)
    assert pressure.status(0) == LoopStatus("flow quota", 0, 0, 0, "")
