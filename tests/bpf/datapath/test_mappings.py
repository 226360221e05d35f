"""Tests the agent's garbage collection of NAT entries that the BPF programs created."""

from collections.abc import Iterator
from typing import Any

import pytest

from cilia.abi.structs import CtEntry
from cilia.kernel.datapath.clock import CoarseClock
from cilia.kernel.datapath.maps import Map
from laboratory.datapath.packets import echo, tcp, udp
from laboratory.datapath.rig import A6, EGRESS, POD_PROGRAMS, W6, A, B, Node, Pod, W, node, populate, reset
from services.agent.core.nat.gc import NatGc

FAMILIES = [(A, W), (A6, W6)]
IDS = ["IPv4", "IPv6"]


@pytest.fixture(scope="module")
def router() -> Iterator[Node]:
    with node(variables={"masquerades": 1}, programs=POD_PROGRAMS | {"to_uplink"}) as made:
        yield made


@pytest.fixture
def here(router: Node) -> Node:
    reset(router)
    populate(router)
    for pod in (A, B):
        router.allow(pod, EGRESS)
    return router


@pytest.fixture
def mappings(here: Node) -> Iterator[NatGc]:
    mappings = NatGc(here.objects, 30, CoarseClock(here.objects.program("read_clock")).now)
    yield mappings
    mappings.close()


def send(here: Node, frame: bytes) -> None:
    here.run("from_pod", frame, "lxc1")
    here.run("to_uplink", frame, "uplink")


@pytest.mark.parametrize(("pod", "world"), FAMILIES, ids=IDS)
async def test_nat_gc_removes_only_mappings_without_conntrack_entry(
    here: Node, mappings: NatGc, pod: Pod, world: Pod
) -> None:
    for frame in (tcp(pod, world), udp(pod, world), echo(pod, world)):
        send(here, frame)
    await mappings.sweep()
    assert (mappings.entries, mappings.counters.removed) == (6, 0)
    flows: Map[Any, CtEntry] = here.flows if pod is A else here.flows6
    for key, _ in flows.items():
        if key.protocol == 17:
            flows.delete(key)
    await mappings.sweep()
    assert mappings.counters.removed == 0, "their ports rest for a while"
    await mappings.sweep()
    assert mappings.counters.removed == 2
    assert {key.protocol for key, _ in here.nat.items()} == {key.protocol for key, _ in flows.items()}
    assert len(here.nat.items()) == 4


@pytest.mark.parametrize("is_reply", [0, 1])
async def test_nat_entry_without_reverse_entry_is_removed_by_second_gc_run(
    here: Node, mappings: NatGc, is_reply: int
) -> None:
    send(here, tcp(A, W))
    lost = next(key for key, _ in here.nat.items() if key.is_reply != is_reply)
    here.nat.delete(lost)
    await mappings.sweep()
    assert len(here.nat.items()) == 1, "it may have been under way"
    await mappings.sweep()
    assert here.nat.items() == []


async def test_nat_entry_that_gains_reverse_entry_between_gc_runs_is_kept(here: Node, mappings: NatGc) -> None:
    send(here, tcp(A, W))
    lost, value = next((key, value) for key, value in here.nat.items() if not key.is_reply)
    here.nat.delete(lost)
    await mappings.sweep()
    here.nat.update(lost, value)
    await mappings.sweep()
    await mappings.sweep()
    assert len(here.nat.items()) == 2
