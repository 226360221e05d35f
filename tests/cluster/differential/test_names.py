"""Connections to names that toFQDNs allows. Expired TTLs are in test_waits.py."""

import socket
from contextlib import ExitStack
from dataclasses import replace

import pytest

from tests.cluster.differential.pairs import Port
from tests.cluster.differential.zone import BUCKET_ADDRESSES, NEIGHBOURS

pytestmark = pytest.mark.cluster
CDN_PORTS = (Port.CDN, Port.CDN_WITHOUT_ENVOY)


def resolve(name):
    return [each[4][0] for each in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]


def post_to_each(pair, addresses, ports=CDN_PORTS):
    """Return the status of a request on a new connection to each address and port."""
    statuses = []
    for address in addresses:
        for port in ports:
            with pair.http(port, address) as connection:
                statuses.append(connection.post())
    return statuses


def test_fqdn_stays_allowed_after_other_names_resolve_to_same_ip(site):
    def workload(pair):
        addresses = resolve("api.shop.test")
        assert all(resolve(name) == addresses for name in NEIGHBOURS)
        return post_to_each(pair, addresses)

    with site.through_envoy(site.to_world):
        site.compare(workload, [200] * 4, site.to_world)


def test_allowed_fqdn_with_cname_to_another_domain_is_reachable(site):
    with site.through_envoy(site.to_world):
        site.compare(lambda pair: post_to_each(pair, resolve("Alias.Shop.test")), [200] * 4, site.to_world)


def test_all_ips_of_dns_answer_over_tcp_are_reachable(site):
    """Object stores have many addresses for one name: cilium/cilium#20650 and #28427."""
    expected = [200] * len(BUCKET_ADDRESSES) * len(CDN_PORTS)
    with site.through_envoy(site.to_world):
        site.compare(lambda pair: post_to_each(pair, resolve("bucket.shop.test")), expected, site.to_world)


def test_first_fqdn_policy_keeps_existing_connections_and_lookups(site, cluster):
    if all(pair.rules == "none" for pair in site.to_world):
        pytest.skip("DIFFERENTIAL_PAIRS leaves out egress-world")
    pairs = [replace(pair, client=cluster.pod("node1", pair.name, "early", {"app": "early"})) for pair in site.to_world]
    held = {}

    def before(pair):
        addresses = resolve("db.shop.test")
        held[pair] = {each: stack.enter_context(pair.http(Port.CDN_WITHOUT_ENVOY, each)) for each in addresses}
        return after(pair)

    def after(pair):
        return [connection.post() for connection in held[pair].values()] + post_to_each(pair, held[pair])

    with ExitStack() as stack, site.through_envoy(pairs):
        site.compare(before, [200] * 6, pairs)
        site.policies.apply("".join(pair.policies(client="early") for pair in pairs))
        site.compare(after, [200] * 6, pairs)
