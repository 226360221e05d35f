"""Tests that a node needs the addresses of only those identities that its policy treats
specially.
"""

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.tables import FIRST_PEER_SET, PolicyEntry, PolicyKey
from services.agent.core.policy.peers import distinguished_peers

ALLOW, DENY = PolicyEntry(False, 1), PolicyEntry(True, 2)
WEB, DB = Identity(300), Identity(301)
INIT, HEALTH = Identity(Reserved.INIT), Identity(Reserved.HEALTH)


def told_apart(*entries: tuple[int, PolicyEntry]) -> frozenset[Identity]:
    return distinguished_peers((PolicyKey(False, Identity(peer), 6, 80, 16), entry) for peer, entry in entries)


def test_ipcache_tracks_all_policy_peers_if_no_rule_matches_every_pod() -> None:
    assert told_apart((0, ALLOW), (WEB, ALLOW), (DB, DENY)) == {WEB, DB}


def test_ipcache_skips_policy_peer_with_same_verdict_as_all_pods_rule() -> None:
    any_pod = (Reserved.POD, ALLOW)
    assert told_apart(any_pod, (WEB, ALLOW), (DB, DENY)) == {DB, INIT, HEALTH}
    assert told_apart(any_pod, (WEB, ALLOW), (INIT, ALLOW), (HEALTH, ALLOW)) == frozenset()


def test_agent_does_not_subscribe_to_pod_ips_for_non_pod_policy_peers() -> None:
    others = (Reserved.HOST, Reserved.WORLD, Reserved.REMOTE_NODE, 1 << 24 | 5, 2 << 24 | 5, FIRST_PEER_SET + 1)
    assert told_apart(*((peer, ALLOW) for peer in others)) == frozenset()
