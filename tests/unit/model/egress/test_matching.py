"""Tests which egress gateway policy and group a packet gets."""

from ipaddress import ip_address, ip_network
from random import Random

import pytest

from cilia.contracts.egress import EgressPolicy
from cilia.contracts.labels import workload
from cilia.model.egress.matching import Selection, choose_group, match, select
from tests.unit.model.egress.objects import entry, having, policy

WEB = [*map(str, workload("shop", {"app": "web"}, {"team": "a"}))]


@pytest.mark.parametrize(
    ("item", "expected"),
    [
        ({"podSelector": {}}, True),
        ({"namespaceSelector": {}}, True),
        ({"podSelector": {"matchLabels": {"k8s:io.kubernetes.pod.namespace": "shop"}}}, True),
        ({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "shop"}}}, True),
        ({"podSelector": having(app="web"), "namespaceSelector": having(team="a")}, True),
        ({"podSelector": having(app="web"), "namespaceSelector": having(team="b")}, False),
        ({"podSelector": having(team="a")}, False),
        ({"podSelector": {}, "nodeSelector": having(zone="east")}, True),
        ({"podSelector": {}, "nodeSelector": having(zone="west")}, False),
    ],
)
def test_all_parts_of_a_selector_must_match(item, expected):
    policies = [policy(selectors=[item])]
    assert bool(select(policies, WEB, {"zone": "east"}, "shop/web")) is expected
    assert not select(policies, ["reserved:health"], {"zone": "east"}, "")


def test_policy_that_needs_unknown_node_labels_gives_no_group():
    zonal = policy("zonal", selectors=[{"podSelector": {}, "nodeSelector": having(zone="east")}])
    assert [each.group for each in select([zonal, policy()], WEB, None, "shop/web")] == [policy().groups[0], None]


def test_pod_without_labels_yet_gets_every_policy_and_no_group():
    assert select([policy()], ["reserved:init"], {}, "") == (Selection(policy(), None),)


def test_new_group_takes_a_share_of_the_pods_and_moves_no_others():
    two, three = (policy(egressGateways=[entry(f"192.0.2.{n + 1}") for n in range(count)]) for count in (2, 3))
    moved = [pod for pod in map(str, range(300)) if choose_group(two, pod) != choose_group(three, pod)]
    assert 70 < len(moved) < 130
    assert {choose_group(three, pod) for pod in moved} == {three.groups[2]}


def test_prefixes_agree_with_a_model_that_judges_each_policy_alone():
    random = Random(1)

    def draw():
        networks = (ip_network((random.randrange(16) << 28, random.randrange(5)), strict=False) for _ in range(2))
        return *map(str, networks), "::/0"

    def longest(cidrs, address):
        return max((each.prefixlen for each in map(ip_network, cidrs) if address in each), default=-1)

    for _ in range(300):
        address = ip_address(random.randrange(1 << 32))
        policies = [EgressPolicy(name, (), draw(), draw()) for name in "cab"]
        covering = [each for each in policies if longest(each.destinations, address) > longest(each.excluded, address)]
        ranked = sorted((-longest(each.destinations, address), each.name) for each in covering)
        found = match([Selection(each, None) for each in policies], str(address))
        assert (found and found.policy.name) == (ranked[0][1] if ranked else None)
