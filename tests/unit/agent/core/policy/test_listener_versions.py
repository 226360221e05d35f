"""Follows a change of both peers and HTTP rules through each step of the kernel and of Envoy."""

from itertools import permutations
from unittest.mock import Mock

import pytest

from cilia.abi.enums import PolicyPrecedence, ProxyRule
from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7, Layer7Rule, Unmatched
from cilia.contracts.tables import PROXY_PROTOCOL, PolicyEntry, PolicyKey
from services.agent.base.config import Config
from services.agent.core.endpoint.store import Endpoints
from services.agent.features.proxy import subsystem
from services.agent.features.proxy.listener_ids import without_version
from services.agent.features.proxy.listeners import LINGER_SECONDS, ListenerTable
from services.agent.features.proxy.overlaps import hash_steering

WEB, PEERS, PATHS = 1000, (300, 301), "abc"


def http(paths, peer=0, others=()):
    rules = Layer7((Layer7Rule(7, peer, tuple(HttpRule(path=each) for each in paths)), *others))
    return {PolicyKey(False, peer, PROXY_PROTOCOL, 80, 16): PolicyEntry(False, 0, 7, layer7=rules)}


def plain(peer, *, deny=False, port=80):
    precedence = PolicyPrecedence.DENY if deny else PolicyPrecedence.ALLOW
    return {PolicyKey(False, peer, 6, port, 16): PolicyEntry(deny, precedence, 7)}


POLICIES = (
    http("a"),
    http("ab"),
    http("ab") | plain(300, deny=True),
    http("ac") | plain(301, deny=True),
    http("a") | http("ab", 300),
    http("a") | plain(300),
    http("a") | plain(0),
    http("a") | plain(0) | plain(300, deny=True),
)


class Node:
    """The agent's proxy subsystem between a model of the kernel and a model of cilia-proxy."""

    closed = idle = frozenset()
    problem = ""

    def __init__(self, monkeypatch, grace_seconds=0):
        self.written, self.is_frozen, self.envoy, self.kernel = None, False, {}, {}
        monkeypatch.setattr(subsystem, "ProxyProcess", lambda _: self)
        monkeypatch.setattr(subsystem, "MAX_WAIT_SECONDS", 0)
        monkeypatch.setattr("services.agent.features.proxy.listeners.GRACE_SECONDS", grace_seconds)
        self.restart()

    def restart(self):
        config = Config(node="node1", ipv4="192.0.2.1")
        self.proxy = subsystem.ProxySubsystem(
            config,
            Mock(devices=Mock(mtu_bytes=1500)),
            None,
            Mock(slot_identities=lambda: {0: WEB}),
            Mock(endpoints=Endpoints()),
        )

    async def sync(self, state):
        self.written = state
        if not self.is_frozen:
            self.envoy = {each.id: each.policy for each in state.listeners}
        return not self.is_frozen

    async def apply(self, policy, *, restarts=False):
        """Return, after each step, the allowed requests on new and on old connections."""
        opened, steps = {peer: self.listener(peer) for peer in PEERS}, []

        def look():
            now = {peer: self.listener(peer) for peer in PEERS}
            kept = {peer: old for peer, old in opened.items() if without_version(old) == without_version(now[peer])}
            steps.extend((self.allowed(each), self.proxy.is_confirmed(WEB)) for each in (now, now | kept))

        for is_restart in range(1 + restarts):
            if is_restart:
                self.restart()
            self.proxy.set_pending(WEB, policy)
            await self.proxy.reconcile()
            look()
        self.kernel = policy | self.proxy.redirects(WEB).entries
        self.proxy.mark_enforced(WEB)
        look()
        await self.proxy.reconcile()
        look()
        return steps

    def listener(self, peer):
        proxied, other = (
            self.kernel.get(PolicyKey(False, peer, each, 80, 16)) or self.kernel.get(PolicyKey(False, 0, each, 80, 16))
            for each in (PROXY_PROTOCOL, 6)
        )
        if not proxied or (other and other.deny):
            return 0
        return proxied.precedence ^ (ProxyRule.OPEN if other else 0)

    def allowed(self, listeners):
        return {
            (peer, path)
            for peer, number in listeners.items()
            if (policy := self.envoy.get(number))
            for path in PATHS
            if policy.unmatched is Unmatched.ALLOW or HttpRule(path=path) in policy.rules[0].http
        }


@pytest.mark.parametrize("restarts", [False, True])
async def test_http_request_gets_old_or_new_verdict_during_policy_change(monkeypatch, restarts):
    for first, second in permutations(POLICIES, 2):
        new, _ = (await Node(monkeypatch).apply(second))[-1]
        old, _ = (await (node := Node(monkeypatch)).apply(first))[-1]
        steps = await node.apply(second, restarts=restarts)
        assert all(old & new <= allowed <= old | new for allowed, _ in steps), (first, second)
        assert all(allowed == new for allowed, is_confirmed in steps[-4:] if is_confirmed), (first, second)
        assert steps[-1] == (new, True)


@pytest.mark.parametrize("in_two_changes", [False, True])
async def test_newly_allowed_peer_cannot_access_removed_http_path_while_proxy_is_frozen(monkeypatch, in_two_changes):
    node, denial = Node(monkeypatch), plain(300, deny=True)
    await node.apply(http("ab") | denial)
    node.is_frozen = True
    if in_two_changes:
        await node.apply(http("a") | denial)
    assert not any((300, "b") in allowed or is_confirmed for allowed, is_confirmed in await node.apply(http("a")))
    assert "keep their previous rules" in "".join(node.proxy.warnings())


@pytest.mark.parametrize(
    ("old", "new", "has_grace"),
    [
        (http("a") | http("ab", 300), http("a"), True),
        (http("ab", 300), http("a"), True),
        (http("a", 300), http("a"), False),
        (http("a"), http("a") | http("ab", 300), False),
        (http("ab"), http("a"), False),
    ],
)
async def test_policy_waits_for_a_grace_period_only_if_connections_move_to_narrower_rules(
    monkeypatch, old, new, has_grace
):
    await (node := Node(monkeypatch, grace_seconds=3600)).apply(old)
    _, is_confirmed = (await node.apply(new))[-1]
    assert is_confirmed != has_grace


async def test_changing_only_http_rules_or_only_peers_adds_no_envoy_listener(monkeypatch):
    node = Node(monkeypatch)
    for policy in http("a"), http("b") | plain(300, port=81), http("b") | plain(300, deny=True), http("b"), http("c"):
        await node.apply(policy)
        assert len(node.envoy) == 1


async def test_agent_status_warns_of_too_many_overlapping_fqdn_header_rules(monkeypatch):
    deleting = HttpRule(headers=(HeaderMatch("authorization", "x", mismatch=HeaderMismatch.DELETE),))
    rules = [Layer7Rule(7, ord(each), (deleting,), fqdns=(f"*{each}*.test",)) for each in "abcdefgh"]
    node = Node(monkeypatch)
    for count in 7, 8:
        await node.apply(http("a", others=rules[:count]))
        assert ("overlap in too many ways" in "".join(node.proxy.warnings())) == (count == 8)


def change(table, path):
    (entry,) = table.assign(WEB, http([path]), {}, moves_peers=True).entries.values()
    table.mark_enforced(WEB, 0)
    return entry.precedence


def test_superseded_envoy_listener_stays_until_idle_even_without_rules():
    table = ListenerTable()
    first, second, third = (change(table, path) for path in PATHS)
    assert (table.retiring(1), table.retiring(LINGER_SECONDS)) == ((), (first, second))
    table.expire(LINGER_SECONDS, idle={first})
    assert table.retiring(LINGER_SECONDS) == (second,)
    table.assign(WEB, {}, {})
    table.mark_enforced(WEB, 0)
    assert not table.expire(LINGER_SECONDS)
    table.expire(LINGER_SECONDS, idle={second, third})
    assert not table.listeners()


def test_envoy_listener_is_replaced_when_its_version_numbers_run_out():
    table = ListenerTable()
    ids = [change(table, str(each)) for each in range(65)]
    assert (len(set(ids)), len(set(map(without_version, ids[:64])))) == (65, 1)


async def test_envoy_listeners_without_rules_do_not_wait_for_dead_proxy_supervisor(monkeypatch):
    monkeypatch.setattr("services.agent.features.proxy.listeners.LINGER_SECONDS", 0)
    await (node := Node(monkeypatch)).apply(http("a"))
    await node.apply({})
    assert node.written.listeners
    node.is_frozen = True
    await node.apply({})
    assert not node.written.listeners


def test_renumbering_policy_peer_group_keeps_envoy_listener_unless_contents_change():
    def in_set(number, paths, members=(300,)):
        (entry,) = http(paths).values()
        membership = {PolicyKey(False, each, 0, 0, 0): PolicyEntry(False, 0, peer_set=number) for each in members}
        return membership | {PolicyKey(False, number, PROXY_PROTOCOL, 80, 16): entry}

    before = hash_steering(in_set(9000, "a"))
    assert hash_steering(in_set(9001, "ab")) == before
    assert hash_steering(in_set(9001, "ab", PEERS)) != before
    assert hash_steering(in_set(9001, "ab") | plain(9001)) != before
    assert hash_steering(in_set(9001, "ab") | plain(301, deny=True)) != before
