"""Tests the policy entries of ``toFQDNs`` and DNS rules, and their encoding for NATS."""

import msgspec
import pytest

from cilia.contracts.distribution import Delta, SnapshotChunk, SnapshotRequest
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.service_parts import ServicePart
from cilia.contracts.tables import RESOLVED, PolicyEntry, PolicyKey, Row, SubjectKey
from cilia.model.policy.engine.events import EndpointsChanged, PolicyPut, ServiceChanged
from cilia.model.policy.engine.mapstate import ALLOW, Match
from cilia.model.policy.engine.peersets import split_by_direction
from cilia.model.policy.engine.selectors import ContainerPort
from cilia.model.policy.engine.verdict import StateLookup
from cilia.table.changelog import Changelog
from cilia.table.snapshots import Snapshots
from cilia.table.wire import encode, encode_delta
from tests.unit.model.policy.mesh import DB, WEB, meshed
from tests.unit.model.policy.names import dns, fqdns, listed, policy, row

WORLD = Identity(Reserved.WORLD_IPV6)


def test_fqdn_pattern_is_attributed_to_first_policy_that_uses_it() -> None:
    first, second = policy(fqdns("A.test."), name="a"), policy(fqdns("a.test", "*.test"), name="b")
    lookup = StateLookup(meshed("", PolicyPut(second), PolicyPut(first)).map_state(DB))
    found = [lookup.decide(WORLD, egress=True, protocol=6, port=443, names=[name]) for name in ("a.test", "b.test")]
    assert [(each.pattern, each.cookie) for each in found] == [("a.test", first.cookie), ("*.test", second.cookie)]


def test_dns_rule_applies_only_to_ports_of_its_toports_item() -> None:
    state = meshed(
        row({"toPorts": [dns("a"), dns(port="80", protocol="TCP"), dns("b", port="54")]}).document
    ).map_state(DB)
    found = {(key.protocol, key.port): [*dict(entry.names)] for key, entry in state.items() if key.egress}
    assert found == {(43, 53): ["a"], (44, 53): ["a"], (6, 80): [], (43, 54): ["b"], (44, 54): ["b"]}


@pytest.mark.parametrize("peers", [{}, {"toServices": [{"k8sService": {"serviceName": "dns", "namespace": "shop"}}]}])
def test_named_port_in_dns_rule_is_resolved_on_dns_server_pod(peers: dict[str, object]) -> None:
    engine = meshed(
        row({**peers, "toPorts": [dns("a", port="dns")]}).document,
        EndpointsChanged(WEB, frozenset(), frozenset({ContainerPort(name="dns", protocol=17, port=5353)})),
        ServiceChanged("Service/shop/dns", ServicePart("shop/dns", labels={}, selector={"app": "web"})),
    )
    ask = StateLookup(engine.map_state(DB)).decide_query
    assert [(to, name) for to in (WEB, DB) for name in "ab" if ask(to, protocol=17, port=5353, name=name).allowed] == [
        (WEB, "a")
    ]


def test_tofqdns_rule_with_icmps_allows_only_listed_icmp_type() -> None:
    rule = {"toFQDNs": listed("a"), "icmps": [{"fields": [{"type": 128, "family": "IPv6"}]}]}
    decide = StateLookup(meshed(row(rule).document).map_state(DB)).decide
    assert [decide(WORLD, egress=True, protocol=58, port=each, names=["a"]).allowed for each in (128, 130)] == [
        True,
        False,
    ]


def test_id_of_shared_policy_entries_without_fqdns_matches_older_releases() -> None:
    entries = {Match(True, 6, port, 16): PolicyEntry(False, ALLOW, 7) for port in (80, 443)}
    assert split_by_direction(entries).parts[0].number == 0xFF8DB9FA


def test_older_releases_can_decode_policy_entry_with_fqdns() -> None:
    released = msgspec.defstruct("Entry", ["deny", "precedence", "cookie", "audit", "peer_set"], bases=(Row,))
    entry = PolicyEntry(False, ALLOW, 7)
    old = msgspec.msgpack.decode(encode(msgspec.structs.replace(entry, names=(("a", 7),))), type=released)
    assert msgspec.msgpack.decode(encode(old), type=PolicyEntry) == entry


def test_largest_fqdn_policy_entries_fit_into_nats_messages_among_small_ones() -> None:
    rules = (
        {"toFQDNs": listed(*(f"{name}{n}.{'x' * 200}" for n in range(2000))), "toPorts": [dns()]} for name in "abc"
    )
    engine = meshed("", *(PolicyPut(policy(rule, name=f"p{n}")) for n, rule in enumerate(rules)))
    small = {PolicyKey(False, Identity(n), 0, 0, 0): PolicyEntry(False, ALLOW) for n in range(300, 400)}
    rows = {SubjectKey(DB, key): entry for key, entry in (engine.map_state(DB) | small).items()}
    changelog = Changelog(RESOLVED)
    changelog.reset(rows, 1, 1)
    for messages, kind in (
        (encode_delta(Delta(1, 0, 1, tuple(rows.items()), ())), Delta[SubjectKey, PolicyEntry]),
        (Snapshots(changelog).answer(str(DB), SnapshotRequest()), SnapshotChunk[SubjectKey, PolicyEntry]),
    ):
        assert 500_000 < max(map(len, messages)) < 1 << 20
        decode = msgspec.msgpack.Decoder(kind).decode
        assert dict(each for message in messages for each in decode(message).upserts) == rows
