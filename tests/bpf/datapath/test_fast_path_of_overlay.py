"""The fast path of tunnelled packets gives the same results as the general path."""

import time
from collections.abc import Iterator
from random import Random

import pytest

from cilia.abi.enums import DropReason, Hook, Outcome
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import A6, EGRESS, INGRESS, OTHER_NODE, POD_PROGRAMS, R6, A, R
from tests.bpf.datapath.test_fast_path import DENIED, TRACES, close_silently, segment, state_of
from tests.bpf.datapath.test_tunnel_senders import FORMER, SECONDS, STRANGER, THIRD_NODE, Tunnel, open_tunnel

pytestmark = pytest.mark.usefixtures("one_cpu")
STEPS = 500
PROGRAMS = POD_PROGRAMS | {"from_overlay"}


@pytest.fixture
def short() -> Iterator[Tunnel]:
    with open_tunnel(TRACES, PROGRAMS) as made:
        yield made


@pytest.fixture
def long() -> Iterator[Tunnel]:
    with open_tunnel(TRACES | {"has_fast_path": 0}, PROGRAMS) as made:
        yield made


def outcome_of(tunnel: Tunnel, outer: str, key: int, frame: bytes) -> int:
    """Send a frame by the tunnel, and return under what it is counted."""

    def counts() -> dict[int, int]:
        return {each: tunnel.here.counted(each, Hook.FROM_OVERLAY) for each in (Outcome.FORWARDED, *DropReason)}

    before, end = counts(), time.monotonic() + SECONDS
    tunnel.send(outer, key, frame)
    while (after := counts()) == before:
        assert time.monotonic() < end, "nothing was counted"
    (outcome,) = (each for each in after if after[each] != before[each])
    return outcome


@pytest.mark.parametrize("seed", range(2))
def test_overlay_fast_path_gives_same_results_as_slow_path(short: Tunnel, long: Tunnel, seed: int) -> None:
    random, pair, forwarded = Random(seed), (short, long), 0
    for tunnel in pair:
        tunnel.here.allow(A, EGRESS)
        tunnel.here.allow(A, INGRESS, protocol=6, port=DENIED, deny=True, precedence=0xFFFF_FFFF)
    for number in range(STEPS):
        if random.random() < 0.03:
            for tunnel in pair:
                tunnel.here.realise(A.slot, 2 + number)
        frame, device = segment(random, random.choice(((R, A), (R6, A6), (A, R))))
        if device:
            outcomes = [tunnel.here.run("from_pod", frame, device).retval for tunnel in pair]
        else:
            outer = random.choices((OTHER_NODE, FORMER, THIRD_NODE, STRANGER), (20, 1, 1, 1))[0]
            key = random.choices((R.identity, R.identity + 1, 1, 2), (20, 1, 1, 1))[0]
            outcomes = [outcome_of(tunnel, outer, key, frame) for tunnel in pair]
            forwarded += outcomes[0] == Outcome.FORWARDED
        assert outcomes[0] == outcomes[1], frame.hex()
        assert state_of(short.here) == state_of(long.here), frame.hex()
    assert forwarded > STEPS // 10


@pytest.mark.parametrize(
    ("outer", "key", "outcome"),
    [
        pytest.param(OTHER_NODE, R.identity, Outcome.FORWARDED, id="the same"),
        pytest.param(OTHER_NODE, R.identity + 1, DropReason.POLICY_DENIED, id="another identity"),
        pytest.param(THIRD_NODE, R.identity, DropReason.UNKNOWN_SENDER, id="another node"),
        pytest.param(STRANGER, R.identity, DropReason.UNKNOWN_SENDER, id="a stranger"),
    ],
)
def test_overlay_fast_path_skips_policy_only_for_same_sender(short: Tunnel, outer: str, key: int, outcome: int) -> None:
    assert outcome_of(short, OTHER_NODE, R.identity, tcp(R, A, 40000)) == Outcome.FORWARDED
    close_silently(short.here, A.slot)
    assert outcome_of(short, outer, key, tcp(R, A, 40000, flags="A")) == outcome
