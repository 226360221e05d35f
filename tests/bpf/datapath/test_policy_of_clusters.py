"""Tests that policy treats an unlisted remote identity as an unknown pod of its own cluster, never
as a local pod.
"""

import pytest

from cilia.abi import maps, structs
from cilia.abi.enums import PeerSet
from cilia.contracts.identities import Numbering
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import EGRESS, A, B, Node
from tests.bpf.datapath.test_policy import ALLOWED, DENIED, FINAL, NONE, SET, Rule, write


def verdict_on(here: Node, ours: Numbering, identity: int) -> int:
    here.objects.map(maps.NUMBERING).update(0, structs.Numbering(ours.cluster_id, ours.shift))
    here.add_pod(B._replace(identity=identity), B.slot)
    here.realise(A.slot, identity, every_pod=1 << EGRESS)
    here.run("from_pod", tcp(A, B, sport=1024 + identity % 60_000), "lxc1")
    (event,) = here.events()
    return event.reason


@pytest.mark.parametrize("bits", [2, 8, 12])
def test_policy_rule_for_all_local_pods_matches_no_remote_cluster_identity(here: Node, bits: int) -> None:
    """A rule for all local pods matches no remote identity, for any width of the cluster ID."""
    ours, last = Numbering(1, bits), Numbering((1 << bits) - 1, bits)
    write(here, Rule(PeerSet.EVERY_POD, 6, 80))
    numbers = (255, ours.numbers[0], ours.numbers[-1], ours.numbers[-1] + 1, last.unknown_pod, last.numbers[-1])
    assert [verdict_on(here, ours, each) for each in numbers] == [ALLOWED] * 3 + [NONE] * 3


@pytest.mark.parametrize("bits", [2, 8, 12])
def test_deny_rule_for_remote_cluster_covers_its_identities_without_own_rules(here: Node, bits: int) -> None:
    ours, theirs, third = (Numbering(each, bits) for each in (1, 2, 3))
    write(here, Rule(), Rule(SET, 6, 80, precedence=FINAL, deny=True))
    here.allow(A, EGRESS, theirs.unknown_pod, cookie=SET, is_member=True)
    here.allow(A, EGRESS, theirs.numbers[1], cookie=SET + 1, is_member=True)
    denied = (2 << theirs.shift, theirs.unknown_pod, theirs.numbers[0], theirs.numbers[-1])
    assert [verdict_on(here, ours, each) for each in denied] == [DENIED] * 4
    others = (ours.numbers[-1], theirs.numbers[1], third.numbers[0])
    assert [verdict_on(here, ours, each) for each in others] == [ALLOWED] * 3
