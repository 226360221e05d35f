"""Tests how explanations parse a flow's endpoints and ports, and give the reason for a verdict."""

import json

import pytest

from cilia.contracts.explanations import PeerSelector, VerdictReason
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import parse_labels
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import EndpointsChanged, IdentityPut, ModeSet, PolicyPut
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.selectors import ContainerPort
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import (
    FlowEnd,
    IpOwner,
    UnknownPeer,
    end_of_identity,
    resolve_end,
    resolve_ends,
)
from cilia.model.policy.explain.packet import BadPort, Packet, read_port
from cilia.model.policy.explain.suggestion import allow_policy
from cilia.model.policy.language.parse import parse_policies

NAMESPACE = "k8s:io.kubernetes.pod.namespace=shop"
WEB, DB, HOST = Identity(300), Identity(301), Identity(Reserved.HOST)
NEAR = IpOwner("near", Identity(Reserved.REMOTE_NODE), "near", is_node=True)


class Known:
    """Directory of two pods and a node."""

    def pod(self, name: str) -> IpOwner | None:
        return {"shop/web": IpOwner("shop/web", WEB, "near"), "default/lone": IpOwner("default/lone", WEB, "away")}.get(
            name
        )

    def at(self, address: str) -> IpOwner | None:
        return {"10.0.0.5": self.pod("shop/web"), "2001:db8::5": self.pod("shop/web"), "192.0.2.9": NEAR}.get(address)


KNOWN = Known()


def engine(*policies: dict[str, object], mode: Mode = Mode.DEFAULT, audit: bool = False) -> Engine:
    found = Engine(Options())
    found.apply(
        [
            IdentityPut(WEB, parse_labels(["k8s:app=web", NAMESPACE])),
            IdentityPut(DB, parse_labels(["k8s:app=db", NAMESPACE])),
            EndpointsChanged(DB, frozenset({"10.0.0.7"}), frozenset({ContainerPort("sql", 6, 5432)})),
            ModeSet(mode, audit),
            *(PolicyPut(each.policy) for text in policies for each in parse_policies(json.dumps(text))),
        ]
    )
    return found


def policy(name: str = "db", **spec: object) -> dict[str, object]:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": name, "namespace": "shop"},
        "spec": {"endpointSelector": {"matchLabels": {"app": "db"}}, **spec},
    }


ALLOW_WEB = [{"fromEndpoints": [{"matchLabels": {"app": "web"}}]}]


@pytest.mark.parametrize(
    ("text", "port"),
    [
        *(("80/TCP", ("80", 6)), ("80", ("80", 6)), ("http/tcp", ("http", 6)), ("8/ICMP", ("8", 1))),
        *(("13/icmp", ("13", 1)), ("128/ICMPv6", ("128", 58)), ("0/SCTP", ("0", 132))),
        *(("GRE", ("0", 47)), ("0/gre", ("0", 47)), ("0/253", ("0", 253)), ("gre", ("gre", 6))),
    ],
)
def test_policy_explain_parses_port_as_number_or_name_with_protocol(text: str, port: tuple[str, int]) -> None:
    assert read_port(text) == port


@pytest.mark.parametrize("text", ["", "/TCP", "80/HTTP", "65536/TCP", "8/QUIC"])
def test_policy_explain_rejects_malformed_port(text: str) -> None:
    with pytest.raises(BadPort, match="must be a port/protocol, such as 80/TCP"):
        read_port(text)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        *(
            (f"{each}/ICMP", "cannot start a flow; use an ICMP request type .8, 13, 42")
            for each in (0, 3, 5, 11, 14, 128)
        ),
        *(
            (f"{each}/ICMPv6", "cannot start a flow; use an ICMP request type .128, 160")
            for each in (1, 2, 8, 129, 135)
        ),
        ("ping/ICMP", "cannot start a flow"),
        ("80/GRE", "protocol GRE has no ports"),
        ("0/44", "is an IPv6 extension header, not a protocol"),
    ],
)
def test_policy_explain_rejects_packet_type_that_cannot_start_flow(text: str, reason: str) -> None:
    with pytest.raises(BadPort, match=reason):
        read_port(text)


def test_port_and_protocol_round_trip_through_text() -> None:
    packets = (Packet(6, 80), Packet(1, 8), Packet(47, 0), Packet(253, 0))
    assert [str(each) for each in packets] == ["80/TCP", "8/ICMP", "0/GRE", "0/253"]
    assert [Packet(number, int(port)) for port, number in map(read_port, map(str, packets))] == list(packets)


@pytest.mark.parametrize(
    ("name", "identity", "subject"),
    [
        ("shop/web", WEB, True),
        ("lone", WEB, True),
        ("301", DB, True),
        ("host", HOST, False),
        ("192.0.2.1", Identity(Reserved.WORLD_IPV4), False),
        ("10.0.0.5", WEB, True),
        ("2001:0DB8::0005", WEB, True),
        ("192.0.2.9", Identity(Reserved.REMOTE_NODE), False),
        ("2001:db8::1", Identity(Reserved.WORLD_IPV6), False),
    ],
)
def test_policy_explain_resolves_peer_by_pod_identity_entity_or_address(
    name: str, identity: Identity, subject: bool
) -> None:
    found = resolve_end(engine(), PeerSelector(name), KNOWN)
    assert (found.peer.identity, found.is_subject) == (identity, subject)


@pytest.mark.parametrize(("pod", "node"), [("shop/web", Reserved.HOST), ("lone", Reserved.REMOTE_NODE)])
def test_node_matches_host_entity_only_for_its_own_pods(pod: str, node: Reserved) -> None:
    own, machine = PeerSelector(pod), PeerSelector("192.0.2.9")
    assert resolve_ends(engine(), own, machine, KNOWN)[1].peer.identity == Identity(node)
    assert resolve_ends(engine(), machine, own, KNOWN)[0].peer.identity == Identity(node)


@pytest.mark.parametrize("name", ["moon", "999", "10.0.0.300", ""])
def test_policy_explain_rejects_unknown_peer_name(name: str) -> None:
    with pytest.raises(UnknownPeer):
        resolve_end(engine(), PeerSelector(name), KNOWN)


def test_policy_explain_rejects_invalid_peer_labels() -> None:
    with pytest.raises(UnknownPeer):
        resolve_end(engine(), PeerSelector(labels=(";",)), KNOWN)


def test_policy_explain_resolves_named_port_only_if_all_pods_use_same_number() -> None:
    found = engine()
    db = end_of_identity(found, DB, "db")
    assert (db.number("sql", 6), db.number("sql", 17), db.number("81", 6)) == (5432, None, 81)
    both = frozenset({ContainerPort("sql", 6, 5432), ContainerPort("sql", 6, 5433)})
    found.apply([EndpointsChanged(DB, frozenset(), both)])
    assert end_of_identity(found, DB, "db").number("sql", 6) is None


def test_policy_explain_resolves_ip_to_longest_matching_policy_cidr() -> None:
    found = engine(policy(ingress=[{"fromCIDR": ["10.0.0.0/8", "10.1.0.0/16"]}]))
    for address, longest in (("10.1.2.3", "10.1.0.0/16"), ("10.2.0.1", "10.0.0.0/8"), ("192.0.2.1", "0.0.0.0/0")):
        peer = resolve_end(found, PeerSelector(address), KNOWN).peer
        assert max(peer.prefixes, key=lambda prefix: prefix.prefixlen).compressed == longest


@pytest.mark.parametrize(
    ("found", "peer", "port", "allowed", "because"),
    [
        (engine(), WEB, 80, True, VerdictReason.OPEN),
        (engine(policy(ingress=ALLOW_WEB)), WEB, 80, True, VerdictReason.RULE),
        (engine(policy(ingress=ALLOW_WEB)), DB, 80, False, VerdictReason.DEFAULT_DENY),
        (engine(policy(ingress=ALLOW_WEB)), HOST, 80, True, VerdictReason.HOST),
        (engine(policy(ingressDeny=ALLOW_WEB, ingress=ALLOW_WEB)), WEB, 80, False, VerdictReason.RULE),
        (engine(mode=Mode.ALWAYS), WEB, 80, False, VerdictReason.CLOSED),
        (engine(policy(ingressDeny=ALLOW_WEB), mode=Mode.NEVER), WEB, 80, True, VerdictReason.MODE),
    ],
    ids=["open", "rule", "default deny", "host", "deny wins", "closed", "mode"],
)
def test_policy_explain_gives_reason_for_each_verdict(
    found: Engine, peer: Identity, port: int, allowed: bool, because: VerdictReason
) -> None:
    parties = [end_of_identity(found, each, "x") for each in (DB, peer)]
    side = Evaluator(found).evaluate_side(parties[0], parties[1], Packet(6, port), egress=False)
    assert (side.allowed, side.because, side.audited) == (allowed, because, False)


def test_policy_is_not_enforced_on_side_of_flow_that_has_no_endpoint() -> None:
    found = engine(policy(ingress=ALLOW_WEB))
    host, db = (end_of_identity(found, each, "x") for each in (HOST, DB))
    judged = Evaluator(found).evaluate(host, db, Packet(6, 80))
    assert judged.egress.because is VerdictReason.NOT_ENFORCED
    assert judged.allowed


def test_audit_mode_allows_and_flags_denied_flow() -> None:
    for found in (
        engine(policy(ingress=[{}]), audit=True),
        engine({**policy(ingress=[{}]), "metadata": {**AUDITED}}),
    ):
        web, db = (end_of_identity(found, each, "x") for each in (WEB, DB))
        side = Evaluator(found).evaluate_side(db, web, Packet(6, 80), egress=False)
        assert (side.allowed, side.audited, side.because) == (True, True, VerdictReason.DEFAULT_DENY)


AUDITED = {"name": "db", "namespace": "shop", "annotations": {"cilia.io/audit": "true"}}


def test_flow_is_denied_if_only_egress_side_denies_it() -> None:
    web_out = policy("web", endpointSelector={"matchLabels": {"app": "web"}}, egress=[{}])
    found = engine(web_out, policy(ingress=[{}]))
    web, db = (end_of_identity(found, each, "x") for each in (WEB, DB))
    judged = Evaluator(found).evaluate(web, db, Packet(6, 80))
    assert judged.deciding == (judged.egress,)
    assert len(Evaluator(found).evaluate(db, web, Packet(6, 80)).deciding) == 2


@pytest.mark.parametrize(
    ("name", "packet", "expected"),
    [
        ("shop/web", Packet(6, 80), {"fromEndpoints": [{"matchLabels": {"app": "web"}}], "port": "80"}),
        ("192.0.2.1", Packet(17, 53), {"fromCIDR": ["192.0.2.1/32"], "port": "53"}),
        ("host", Packet(132, 9), {"fromEntities": ["host"], "port": "9"}),
        ("shop/web", Packet(1, 8), {"fromEndpoints": [{"matchLabels": {"app": "web"}}], "type": 8}),
        ("shop/web", Packet(47, 0), {"fromEndpoints": [{"matchLabels": {"app": "web"}}], "port": "0"}),
    ],
)
def test_suggested_policy_selects_exactly_peer_and_port_of_flow(
    name: str, packet: Packet, expected: dict[str, object]
) -> None:
    found = engine()
    peer, db = resolve_end(found, PeerSelector(name), KNOWN), end_of_identity(found, DB, "shop/db")
    (parsed,) = parse_policies(allow_policy(db, peer, packet, egress=False))
    (rule,) = json.loads(parsed.document)["spec"]["ingress"]
    ports = rule.pop("toPorts", None)
    types = rule.pop("icmps", None)
    number = {"port": ports[0]["ports"][0]["port"]} if ports else {"type": types[0]["fields"][0]["type"]}
    assert rule | number == expected
    assert json.loads(parsed.document)["spec"]["enableDefaultDeny"] == {"ingress": False}


@pytest.mark.parametrize("packet", [Packet(6, 0), Packet(1, 0), Packet(97, 0)])
def test_no_policy_is_suggested_for_flow_that_no_rule_can_express(packet: Packet) -> None:
    found = engine()
    web: FlowEnd = end_of_identity(found, WEB, "shop/web")
    assert allow_policy(end_of_identity(found, DB, "shop/db"), web, packet, egress=False) == ""
