"""A short fuzzing run of the BPF programs against their Python model. ``python -m tests.bpf.fuzz``
runs a longer one.
"""

from collections.abc import Iterator

import pytest

from cilia.abi.enums import DropReason
from laboratory.datapath.rig import Node
from tests.bpf.fuzz.campaign import Shares, laboratory, run
from tests.bpf.fuzz.service_campaign import TRANSLATED, run_with_services


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with laboratory() as made:
        yield made


def test_datapath_matches_reference_model_for_random_packets_and_map_contents(node: Node) -> None:
    outcomes = run(node, seed=1, packets=15_000, shares=Shares(nearly=0, broken=0.05))
    every_day = {0, DropReason.POLICY_DENIED, DropReason.DENIED_BY_RULE, DropReason.POLICY_NOT_READY}
    assert outcomes[DropReason.NO_REMOTE_NODE] > 50
    assert all(outcomes[reason] > 50 for reason in every_day)


def test_datapath_matches_reference_model_for_malformed_packets(node: Node) -> None:
    outcomes = run(node, seed=2, packets=15_000, shares=Shares(nearly=0, broken=0.95))
    assert outcomes[DropReason.INVALID_PACKET] > 500


def test_slightly_mutated_packets_are_parsed_per_rfcs(node: Node) -> None:
    outcomes = run(node, seed=3, packets=4_000, shares=Shares(nearly=1, broken=0))
    of_reading = (
        DropReason.INVALID_PACKET,
        DropReason.INVALID_EXTENSION,
        DropReason.INVALID_FRAGMENT,
        DropReason.INVALID_ADDRESS,
        DropReason.FRAGMENT_UNKNOWN,
        DropReason.UNKNOWN_L4,
        DropReason.UNKNOWN_ICMP_TYPE,
    )
    assert all(outcomes[reason] > 20 for reason in (0, *of_reading)), outcomes


def test_datapath_matches_reference_model_for_random_service_packets(node: Node) -> None:
    outcomes = run_with_services(node, seed=4, packets=8_000, shares=Shares(nearly=0.1, broken=0.3))
    assert all(outcomes[each] > 100 for each in (TRANSLATED, DropReason.NO_BACKEND, DropReason.POLICY_DENIED)), outcomes
