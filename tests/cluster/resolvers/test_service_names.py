"""The node's resolver with real clients and a real upstream server, under a DNS rule."""

import os
import signal
from contextlib import suppress
from dataclasses import replace
from itertools import product

import pytest

from cilia.cli.localcluster.external_host import ADDRESS
from laboratory.dns.manifests import by_name
from laboratory.wait import block_until
from tests.cluster import resolvers as package
from tests.cluster.lookups import gateways, look_up
from tests.cluster.resolvers.site import address, name_of
from tests.cluster.resolvers.test_endurance import KILLS, dns_processes, repeating

SETTINGS = (("names-enabled", "true"), ("names-upstreams", str(ADDRESS)))
CLUSTER_CONFIG = replace(package.CLUSTER_CONFIG, nodes=1, agent_settings=SETTINGS)
LARGE = {address(number) for number in range(100_000, 100_200)}
pytestmark = [pytest.mark.timeout(900), pytest.mark.parametrize("site", ["node1"], indirect=True)]


@pytest.fixture
def cluster_ips(site):
    """Point the client at its node, and return the addresses of the site's Service."""
    addresses, site.resolvers = set(site.resolvers.values()), dict(zip((4, 6), gateways(site.client), strict=True))
    site.serve(hosts={"large.test": LARGE}, on=site.world)
    site.policies.apply(by_name(["**.test"], ask=["**.test", "**.cluster.local"], server={"toEntities": ["host"]}))
    block_until(lambda: set(look_up(site.client, "kube-dns.kube-system.svc.cluster.local") or ()) & addresses)
    return addresses


def test_each_dns_client_resolves_service_and_external_names(site, cluster_ips, resolvers):
    for number, (resolver, version) in enumerate(product(resolvers.values(), (4, 6)), 1):
        assert site.resolve(resolver, "kube-dns.kube-system", version) == cluster_ips, resolver
        assert not site.resolve(resolver, "missing", version), resolver
        assert site.resolve(resolver, name_of(address(number)), version) == {address(number)}, resolver
        assert site.reaches(address(number))
    assert site.resolve(resolvers["glibc"], "large.test") == LARGE
    assert all(map(site.reaches, LARGE))
    assert "cluster.local" not in site.log.read_text()


def test_no_dns_lookup_fails_while_node_resolver_processes_are_killed(site, cluster_ips, resolvers):
    """A killed worker loses the queries that it has read, so the client has its usual attempts."""
    glibc = ["env", "RES_OPTIONS=attempts:2 timeout:5", *resolvers["glibc"]]

    def step(number):
        assert site.resolve(glibc, "kube-dns.kube-system") == cluster_ips
        assert site.resolve(glibc, name_of(address(number))) == {address(number)}
        assert site.reaches(address(number))

    with repeating(step, 0) as steps:
        for has_supervisor in (False, True) * (KILLS // 2) + (True,) * (KILLS // 2):
            parents, before = dns_processes(site.cluster), len(steps)
            assert parents
            for pid in (pid for pid, parent in parents.items() if has_supervisor or parent in parents):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            block_until(lambda before=before: len(steps) > before + 2)
