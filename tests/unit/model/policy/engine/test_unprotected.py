"""A wider allow must not pass the traffic of a rule whose protection cannot be enforced."""

import pytest

from cilia.contracts.identities import Reserved
from cilia.contracts.layer7 import MAX_NAMED_PEERS
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import PolicyPut
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.verdict import StateLookup
from tests.unit.model.policy.http_rules import http, on, secret
from tests.unit.model.policy.mesh import DB, PODS, WEB, app
from tests.unit.model.policy.names import ANY_LOOKUP, listed, policy
from tests.unit.model.policy.services import by_name, service, written

WORLD, FOREIGN = Reserved.WORLD_IPV4, secret(namespace="other")
AUTHENTICATED = {"authentication": {"mode": "required"}}
LISTENER = {"name": "a", "envoyConfig": {"name": "b"}}
PEERS = {
    "pods": ({"toEndpoints": [app("web")]}, WEB),
    "service": (by_name("web", "shop")[0], WEB),
    "names": ({"toFQDNs": listed("a.test")}, WORLD),
    "cloud group": ({"toGroups": [{"aws": {"region": "a"}}]}, WORLD),
    "group label": ({"toEndpoints": [{"matchLabels": {"cidrgroup:a": "b"}}]}, WORLD),
}
PROTECTIONS = {
    "origination": on(originatingTLS=FOREIGN),
    "client certificate": on(terminatingTLS=FOREIGN | {"trustedCA": "ca.crt"}),
    "header action": http(headerMatches=[{"name": "a", "mismatch": "REPLACE", **FOREIGN}]),
    "authentication": on(terminatingTLS=FOREIGN) | AUTHENTICATED,
    "listener": on(originatingTLS=secret(), listener=LISTENER),
}


def decide(peer, *rules, port=80, **spec):
    engine = Engine(Options(shared_secret_namespaces=frozenset()))
    engine.apply([*PODS[:2], PolicyPut(policy(*rules, **spec))])
    engine.apply([written(service(name="web", namespace="shop", selector={"app": "web"}))])
    lookup = StateLookup(engine.map_state(DB), rows_of_set=engine.map_state)
    return lookup.decide(peer, egress=True, protocol=6, port=port)


@pytest.mark.parametrize("protection", PROTECTIONS)
@pytest.mark.parametrize("kind", PEERS)
def test_unenforceable_policy_rule_denies_only_its_peers_and_ports(kind, protection):
    selector, peer = PEERS[kind]
    rules = selector | PROTECTIONS[protection], on(80, 81)
    assert not decide(peer, *rules).allowed
    assert decide(peer, *rules, port=81).allowed
    assert decide(DB, *rules).allowed


def test_dns_rule_with_unenforceable_authentication_denies_traffic_to_dns_server():
    assert not decide(WEB, ANY_LOOKUP | AUTHENTICATED, on(53), port=53).allowed


def test_unenforceable_header_match_does_not_override_wider_allow():
    assert decide(WEB, http(headerMatches=[{"name": "a", **FOREIGN}]), on()).allowed


def test_tls_rules_over_size_limit_deny_traffic_even_without_default_deny():
    rules = [on(originatingTLS=secret()) | {"toFQDNs": listed(f"{each}.test")} for each in range(MAX_NAMED_PEERS + 1)]
    assert not decide(WORLD, *rules, enableDefaultDeny={"egress": False}).allowed
