from functools import partial

import pytest

from cilia.cli.commands.policy.views import _format_verdict
from cilia.contracts.identities import Reserved
from cilia.contracts.layer7 import Unmatched
from cilia.model.policy.engine.events import EndpointsChanged
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.engine.wrong_verdicts import gives_wrong_verdict
from cilia.model.policy.language.enforcement import AUDIT
from cilia.model.policy.simulate.cluster import build_cluster
from cilia.model.policy.simulate.description import DescribedNode, DescribedPod, Description
from laboratory.cluster_policies import ALL_PODS, cluster_policy
from services.agent.core.policy.peers import distinguished_peers

IPV4 = {"networks": ["0.0.0.0/0"]}
WORLD, PRIVATE, NEW_IDENTITY = "198.51.100.1", "172.16.0.1", 9999


def pods(app, operator="In"):
    selector = {"matchExpressions": [{"key": "app", "operator": operator, "values": [app]}]}
    return {"pods": {"namespaceSelector": {}, "podSelector": selector}}


def tiered(*rules, name="guard", tier="Admin"):
    return cluster_policy(name, tier=tier, egress=[{"action": action, "to": [peer]} for action, peer in rules])


def tenant(audit="false", **sections):
    metadata, spec = {"name": "own", "annotations": {AUDIT: audit}}, {"endpointSelector": {}, **sections}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumClusterwideNetworkPolicy", "metadata": metadata, "spec": spec}


class Client:
    def __init__(self, *policies):
        described = tuple(
            DescribedPod(name=app, labels={"app": app}, addresses=(f"10.0.0.{number}", f"fd00::{number}"))
            for number, app in enumerate(("client", "db", "web"), 1)
        )
        nodes = (DescribedNode(name="one", addresses=("192.168.0.1",), labels={"role": "control"}),)
        world = build_cluster(Description(pods=described, nodes=nodes, policies=policies, dual_stack=True))
        self.find, self.engine = world.find, world.engine

    @property
    def entries(self):
        return self.engine.map_state(self.find("client").identity)

    def to(self, peer, *names, port=80):
        identity = self.find(peer).identity if isinstance(peer, str) else peer
        lookup = StateLookup(self.entries, rows_of_set=self.engine.map_state)
        return lookup.decide(identity, egress=True, protocol=6, port=port, names=names)

    def reaches(self, *peers):
        return [self.to(each).allowed for each in peers]


@pytest.mark.parametrize(
    ("later", "is_allowed"),
    [
        ((), True),
        ((tiered(("Deny", ALL_PODS), name="later"),), True),
        ((tiered(("Deny", ALL_PODS), name="earlier"),), False),
        ((tenant(egress=[{}]), tiered(("Accept", ALL_PODS), name="base", tier="Baseline")), False),
        ((tiered(("Deny", ALL_PODS), name="base", tier="Baseline"),), False),
        ((tiered(("Pass", ALL_PODS), ("Deny", ALL_PODS), name="base", tier="Baseline"),), True),
    ],
)
def test_pass_skips_only_the_rest_of_its_tier(later, is_allowed):
    client = Client(tiered(("Pass", pods("db")), ("Deny", ALL_PODS)), *later)
    assert client.reaches("db", "web") == [is_allowed, False]


def test_denial_of_all_ipv4_addresses_covers_pods_and_nodes_unless_they_pass_first():
    peers = "db", NEW_IDENTITY, "one", WORLD, "2001:db8::1"
    assert Client(tiered(("Deny", IPV4))).reaches(*peers) == [False, False, False, False, True]
    assert Client(tiered(("Pass", ALL_PODS), ("Deny", IPV4))).reaches(*peers) == [True, True, False, False, True]


def test_denied_network_selects_an_identity_while_any_of_its_pods_is_inside():
    client = Client(tiered(("Deny", {"networks": ["10.0.1.0/24"]})))
    for address, is_allowed in (("10.0.2.1", True), ("10.0.1.1", False)):
        client.engine.apply([EndpointsChanged(client.find("db").identity, frozenset({address}), frozenset())])
        assert client.reaches("db", "web") == [is_allowed, True]


@pytest.mark.parametrize(("role", "is_allowed"), [("control", False), ("worker", True)])
def test_nodes_selects_the_own_node_by_its_labels(role, is_allowed):
    client = Client(tiered(("Deny", {"nodes": {"matchLabels": {"role": role}}})))
    assert client.reaches("one", client.find("one").host) == [is_allowed] * 2


@pytest.mark.parametrize("own", [(), (tenant(egress=[{"toEntities": ["cluster"]}]),)])
@pytest.mark.parametrize(
    "rules",
    [
        [("Pass", pods("db")), ("Deny", ALL_PODS)],
        [("Accept", pods("db")), ("Deny", IPV4)],
        [("Deny", pods("db", "NotIn"))],
    ],
)
def test_denial_of_all_pods_but_one_lists_only_that_one_and_covers_unknown_pods(rules, own):
    client = Client(tiered(*rules), *own)
    assert client.reaches("db", "web", Reserved.POD, NEW_IDENTITY) == [True, False, False, False]
    assert distinguished_peers(client.entries.items()) - set(Reserved) == {client.find("db").identity}


@pytest.mark.parametrize("action", ["Deny", "Pass"])
def test_new_identity_is_not_accepted_as_one_of_all_pods_before_nodes_know_it(action):
    client = Client(tiered((action, pods("db")), ("Accept", ALL_PODS)), tenant(egress=[{}]))
    assert client.reaches("web", "db", NEW_IDENTITY) == [True, False, False]
    (spec,) = (each for _, each in client.engine.specs_of(client.find("client").identity) if each.tier)
    peers = (client.engine.peer(client.find(each).identity) for each in ("web", "db"))
    assert [gives_wrong_verdict(spec, each, ()) for each in peers] == [False, True]


@pytest.mark.parametrize("tier", ["Admin", "Baseline"])
def test_audited_policy_lifts_no_tiered_denial(tier):
    own = tenant("true", egressDeny=[{"toEntities": ["all"]}])
    assert Client(tiered(("Deny", pods("db")), tier=tier), own).reaches("db", "web") == [False, True]


def test_admin_accept_overrides_a_denial_of_any_peer_and_opens_http_rules():
    http = {
        "toEntities": ["all"],
        "toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}], "rules": {"http": [{"path": "/a"}]}}],
    }
    client = Client(tiered(("Accept", pods("db"))), tenant(egress=[http], egressDeny=[{"toEntities": ["all"]}]))
    assert client.reaches("db", "web") == [True, False]
    assert client.to("db").layer7.unmatched is Unmatched.ALLOW


def test_names_keep_their_place_among_denials_and_admit_no_names_of_other_policies():
    first, second = (("Accept", {"domainNames": [each]}) for each in ("a.test", "b.test"))
    own = tenant(egress=[{"toFQDNs": [{"matchName": "c.test"}]}])
    client = Client(tiered(first, ("Deny", {"networks": ["172.16.0.0/12"]}), second, ("Deny", IPV4)), own)
    for address, allowed in ((PRIVATE, "a"), (WORLD, "ab"), ("2001:db8::1", "abc"), ("db", "")):
        assert "".join(each for each in "abcd" if client.to(address, f"{each}.test").allowed) == allowed


def test_domain_names_learn_from_lookups_without_allowing_any():
    names = tiered(("Accept", {"domainNames": ["a.test"]}))
    learns = partial(StateLookup(Client(names).entries).has_dns_rule, protocol=17, port=53)
    assert [learns(Reserved.HOST), learns(NEW_IDENTITY)] == [True, False]
    ports = {"ports": [{"port": "53"}], "rules": {"dns": [{"matchName": "b.test"}]}}
    client = Client(names, tenant(egress=[{"toEndpoints": [{"matchLabels": {"app": "db"}}], "toPorts": [ports]}]))
    query = partial(StateLookup(client.entries).decide_query, client.find("db").identity, protocol=17, port=53)
    assert [query(name=each).allowed for each in ("a.test", "b.test")] == [False, True]
    assert not client.to("web", port=53).allowed


def test_endpoint_listing_describes_tiered_entries():
    rules = ("Pass", pods("db")), ("Accept", {"domainNames": ["a.test"]}), ("Deny", {"networks": ["0.0.0.0/0", "::/0"]})
    entries = Client(tiered(*rules), tenant(egress=[{}])).entries
    shown = {_format_verdict(key, entry) for key, entry in entries.items() if key.egress and not entry.peer_set}
    assert shown == {"allow name list 1, else deny", "name list 1", "learn names", "deny by default"}
    shown = {_format_verdict(*each) for each in Client(tiered(("Deny", IPV4))).entries.items()}
    assert shown >= {"exception 1, else deny", "exception 1: allow for IPv6"}
