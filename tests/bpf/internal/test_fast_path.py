"""Tests that the fast path opens and closes connections to Services as the general path does."""

from collections.abc import Iterator
from random import Random

import pytest

from cilia.abi import maps
from cilia.abi.enums import CtRole, CtState
from cilia.contracts.services import Algorithm
from laboratory.datapath.rig import EGRESS, INGRESS, POD_PROGRAMS, A, B, empty, node, populate, reset
from tests.bpf.datapath.test_fast_path import TRACES, Pair, state_of
from tests.bpf.internal.conftest import LONG_SECOND
from tests.bpf.internal.scene import PORT, Scene

CONNECTION = (("S", 0), ("SA", 1), ("A", 0), ("PA", 0), ("PA", 1), ("FA", 1), ("A", 0), ("FA", 0), ("A", 1))
"""The flags of each segment, and whether the backend sends it."""


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    variables = TRACES | {"ticks_per_second": LONG_SECOND}
    with (
        node(variables=variables, programs=POD_PROGRAMS) as short,
        node(variables=variables | {"has_fast_path": 0}, programs=POD_PROGRAMS) as long,
    ):
        yield Pair(short, long)


@pytest.fixture(params=["IPv4", "IPv6"])
def scenes(pair: Pair, request: pytest.FixtureRequest) -> list[Scene]:
    for each in pair:
        reset(each)
        populate(each)
        each.allow(A, EGRESS)
        each.allow(B, INGRESS)
        with each.objects.map(maps.LOADS) as loads:
            empty(loads)
    return [Scene(each, request.param == "IPv6") for each in pair]


def send(scene: Scene, flags: str, is_reply: int, port: int = PORT, sequence: int = 0) -> bytes:
    if is_reply:
        return scene.send(scene.back(scene.local, flags, port, seq=sequence, ack=50), scene.local)
    return scene.send(scene.forth(scene.vip, flags, port, seq=sequence, ack=50))


@pytest.mark.parametrize("algorithm", [Algorithm.RANDOM, Algorithm.LEAST_LOADED])
def test_both_paths_leave_the_same_entries_events_and_loads(scenes: list[Scene], algorithm: Algorithm) -> None:
    random, (short, long) = Random(algorithm.name), scenes
    for scene in scenes:
        scene.serve(scene.local, algorithm=algorithm)
    for number in range(20):
        for at, (usual, sender) in enumerate(CONNECTION):
            flags = usual if random.random() < 0.9 else random.choice(("R", "RA", "F", "FA", "S", "SA", ""))
            is_reply = sender ^ (at > 4 and number % 2)
            segment = flags, is_reply, PORT + number // 3, (random.random() < 0.1) << 30
            for scene in scenes if random.random() < 0.05 else ():
                scene.node.note_change()
            assert send(short, *segment) == send(long, *segment)
            assert state_of(short.node) == state_of(long.node), segment
            assert short.loads() == long.loads()


def test_only_the_syn_of_a_connection_needs_the_service_stage(scenes: list[Scene]) -> None:
    """That stage looks up the client, which this test removes without announcing a change."""
    short, long = scenes
    for scene in scenes:
        scene.serve(scene.local)
        send(scene, *CONNECTION[0])
        empty(scene.node.endpoints)
    assert not all(send(long, *each) for each in CONNECTION[1:])
    assert all(send(short, *each) for each in CONNECTION[1:])
    assert short.entry(CtRole.BACK)[1].state == CtState.ENDED
    assert len(short.node.events()) == len(["S", "SA", "FA", "FA"])
