"""Tests that no external IP captures DNS queries while a policy has domainNames."""

import json

import pytest

from cilia.contracts.tables import PolicyObject
from laboratory.cluster_policies import ALL_PODS, KIND, cluster_policy, egress
from services.loadbalancer.tables.change_scope import describe_unready
from tests.unit.loadbalancer.world import KEYS, POOL, World, pool, service

UPSTREAM, NAMES = "203.0.113.5", {"domainNames": ["example.com"]}
POLICY, DNS = KEYS.policy(f"{KIND}//names"), service(port=53, externalIPs=[UPSTREAM])


def stored(peer, shadow="false"):
    policy = cluster_policy("names", egress("Accept", peer))
    policy["metadata"]["annotations"] = {"cilia.io/shadow": shadow}
    return PolicyObject(KIND, "", "names", json.dumps(policy))


def is_served(world):
    assert world.restarted().tables.services == world.tables.services
    found = UPSTREAM in world.row().external_ips
    assert any(UPSTREAM in each for each in describe_unready(world.cache, ["Service/shop/web"])) != found
    return found


@pytest.mark.parametrize(
    ("policy", "expected"),
    [(stored(NAMES), False), (b"{domainNames", False), (stored(NAMES, "true"), True), (stored(ALL_PODS), True)],
)
def test_existing_external_ip_is_suspended_only_while_names_are_enforced(policy, expected):
    world = World()
    world.apply(DNS)
    world.write({POLICY: policy})
    assert is_served(world) == expected
    world.write({POLICY: None})
    assert is_served(world)


def test_new_external_ip_needs_a_pool_or_another_port():
    world = World()
    world.write({POLICY: stored(NAMES)})
    assert any("domainNames" in each for each in world.apply(DNS).warnings)
    assert not is_served(world)
    world.apply(pool())
    assert is_served(world)
    world.delete(POOL)
    assert not is_served(world)
    world.apply(service(externalIPs=[UPSTREAM]))
    assert is_served(world)
