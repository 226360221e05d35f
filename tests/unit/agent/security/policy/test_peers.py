"""Tests that a node needs the addresses of only those identities that its policy treats
specially.
"""

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.tables import FIRST_PEER_SET, PolicyEntry, PolicyKey
from services.agent.security.policy.peers import peers_told_apart

ALLOW, DENY = PolicyEntry(False, 1), PolicyEntry(True, 2)
WEB, DB = Identity(300), Identity(301)
INIT, HEALTH = Identity(Reserved.INIT), Identity(Reserved.HEALTH)


def told_apart(*entries: tuple[int, PolicyEntry]) -> frozenset[Identity]:
    return peers_told_apart((PolicyKey(False, Identity(peer), 6, 80, 16), entry) for peer, entry in entries)


def test_without_a_word_about_any_pod_it_is_those_that_are_named() -> None:
    assert told_apart((0, ALLOW), (WEB, ALLOW), (DB, DENY)) == {WEB, DB}


def test_who_fares_as_any_pod_is_not_told_apart() -> None:
    any_pod = (Reserved.POD, ALLOW)
    assert told_apart(any_pod, (WEB, ALLOW), (DB, DENY)) == {DB, INIT, HEALTH}
    assert told_apart(any_pod, (WEB, ALLOW), (INIT, ALLOW), (HEALTH, ALLOW)) == frozenset()


def test_nodes_prefixes_the_world_and_sets_are_no_pods() -> None:
    others = (Reserved.HOST, Reserved.WORLD, Reserved.REMOTE_NODE, 1 << 24 | 5, 2 << 24 | 5, FIRST_PEER_SET + 1)
    assert told_apart(*((peer, ALLOW) for peer in others)) == frozenset()
