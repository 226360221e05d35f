"""Resolved entries decide flows by name and DNS queries as the written rules do."""

from dataclasses import replace
from itertools import product
from typing import NamedTuple

from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.identities import PREFIX_SCOPE, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.tables import BY_NAME, EVERY_POD, FIRST_PEER_SET
from cilia.model.dns.patterns import matches
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, ModeSet, PolicyPut
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.rules import parse_prefix
from cilia.model.policy.engine.verdict import StateLookup
from tests.property.examples import examples
from tests.unit.model.policy.mesh import B_JOB, B_WEB, DB, PODS, WEB, A, Json, all_of, app
from tests.unit.model.policy.names import listed, policy

WORLD, HOST, NETWORK = Identity(Reserved.WORLD_IPV4), Identity(Reserved.HOST), Identity(PREFIX_SCOPE + 1)
EVERYBODY = {WEB, DB, B_WEB, B_JOB, WORLD, HOST, NETWORK}
PEERS: list[tuple[Json, set[Identity]]] = [
    ({"toEntities": ["all"]}, EVERYBODY),
    ({"toEntities": ["world"]}, {WORLD, NETWORK}),
    ({"toEntities": ["host"]}, {HOST}),
    ({"toCIDR": ["192.0.2.0/24"]}, {NETWORK}),
    ({"toEndpoints": [app("web")]}, {WEB}),
    ({"toEndpoints": [{"matchExpressions": [{"key": NAMESPACE, "operator": "Exists"}]}]}, {WEB, DB}),
    ({"toEndpoints": [app("web", "b")]}, {B_WEB}),
    ({"toEndpoints": [all_of("b")]}, {B_WEB, B_JOB}),
]
PROBES = {(17, 53), (6, 53), (6, 54), (1, 8)}
PORTS: list[tuple[Json, set[tuple[int, int]]]] = [
    ([{"port": "53"}], {(17, 53), (6, 53)}),
    ([{"port": "53", "protocol": "UDP"}], {(17, 53)}),
    ([{"port": str(port), "protocol": "TCP"} for port in range(48, 56)], {(6, 53), (6, 54)}),
    ([{"port": "54", "endPort": 70}], {(6, 54)}),
    ([], PROBES),
]


class Written(NamedTuple):
    """A policy with one rule."""

    kind: str
    peers: tuple[Json, set[Identity]]
    ports: tuple[Json, set[tuple[int, int]]]
    patterns: list[str]
    mode: str

    def event(self, name: str) -> PolicyPut:
        rules = {"rules": {"dns": listed(*self.patterns)}} if self.kind == "dns" else {}
        peers = {"toFQDNs": listed(*self.patterns)} if self.kind == "fqdn" else self.peers[0]
        rule = {**peers, "toPorts": [{"ports": self.ports[0], **rules}]}
        made = policy(name=name, egressDeny=[rule]) if self.kind == "deny" else policy(rule, name=name)
        spec = replace(made.specs[0], audit=self.mode == "audit", isolates_egress=self.mode != "open")
        return PolicyPut(replace(made, specs=(spec,), shadow=self.mode == "shadow"))

    def covers(self, peer: Identity, probe: tuple[int, int]) -> bool:
        peers = {WORLD, NETWORK} if self.kind == "fqdn" else self.peers[1]
        return self.mode != "shadow" and peer in peers and probe in self.ports[1]


WRITTEN = st.sampled_from(("dns", "fqdn", "allow", "deny")).flatmap(
    lambda kind: st.builds(
        Written,
        st.just(kind),
        st.sampled_from(PEERS),
        st.sampled_from(PORTS[:3] if kind == "dns" else PORTS),
        st.lists(st.sampled_from(("a.test", "*.test", "**.a.test", "*")), min_size=1, max_size=2),
        st.sampled_from(("enforced", "enforced", "audit", "open", "shadow")),
    )
)


def check(lookup: StateLookup, written: list[Written], is_audited: bool) -> None:
    for peer, (protocol, port), name in product(EVERYBODY, PROBES, ("a.test", "b.test", "b.a.test")):
        rules = [each for each in written if each.covers(peer, (protocol, port))]
        kinds = {each.kind for each in rules}
        naming = {each.kind for each in rules if any(matches(pattern, name) for pattern in each.patterns)}
        is_denied = any(each.kind == "deny" and each.mode != "audit" for each in rules)
        modes = {each.mode for each in written}
        flow = lookup.decide(peer, egress=True, protocol=protocol, port=port, names=("other", name))
        query = lookup.decide_query(peer, protocol=protocol, port=port, name=name)
        for verdict, by_name in ((flow, "dns" in kinds or "fqdn" in naming), (query, "dns" in naming)):
            has_rule = by_name or "allow" in kinds
            assert verdict.allowed == (is_audited or (not is_denied and (has_rule or "enforced" not in modes)))
            if verdict.allowed and "deny" not in kinds:
                assert verdict.audited == (not has_rule and bool(modes & {"enforced", "audit"}))
            elif verdict.allowed:
                assert verdict.audited
        assert lookup.has_dns_rule(peer, protocol=protocol, port=port) == ("dns" in kinds)


@settings(max_examples=examples(150), deadline=None)
@given(st.lists(st.tuples(st.sampled_from("abcde"), WRITTEN), min_size=2, max_size=8), st.booleans())
def test_fqdn_and_dns_policy_entries_match_rules_after_each_change(
    steps: list[tuple[str, Written]], is_audited: bool
) -> None:
    engine, written = Engine(Options(cluster="a")), dict[str, Written]()
    network = IdentityPut(NETWORK, labels_of_prefix(parse_prefix("192.0.2.0/24")))
    state = engine.apply([*PODS, network, ModeSet(Mode.DEFAULT, is_audited)])[DB].upserts
    for name, rule in steps:
        written[name] = rule
        if difference := engine.apply([rule.event(name)]).get(DB):
            state = {key: entry for key, entry in {**state, **difference.rows}.items() if entry is not None}
        assert (state, len(state)) == (engine.map_state(DB), engine.size(DB))
        assert engine.names_of(DB) == {entry.names for entry in state.values() if entry.names}
        for key, entry in state.items():
            assert key.is_about_names == bool(entry.names)
            assert not entry.names or key.identity in (0, BY_NAME, EVERY_POD) or key.identity >= FIRST_PEER_SET
        check(StateLookup(state, A.unknown_pod_of), [*written.values()], is_audited)
