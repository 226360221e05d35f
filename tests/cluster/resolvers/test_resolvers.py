"""glibc, musl, Go and dig against dnsmasq and CoreDNS, in both routing modes."""

from itertools import count, product

import pytest

from laboratory.dns.manifests import by_name
from laboratory.pool import in_both_modes
from tests.cluster import resolvers as package
from tests.cluster.resolvers.site import address

CLUSTER_CONFIGS = in_both_modes(package.CLUSTER_CONFIG)
pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("site", ["node1", "node2"], indirect=True)
def test_each_dns_client_reaches_allowed_name_through_search_domains(site, server, resolvers):
    cases = {f"{name}{version}": (name, version) for name, version in product(resolvers, (4, 6))}
    hosts = {f"{case}.edge.test": {address(at), address(at, 6)} for at, case in enumerate(cases, 1)}
    aliases = {
        f"{case}.{one}.test": f"{case}.{other}.test"
        for case in cases
        for one, other in (("api", "cdn"), ("cdn", "edge"))
    }
    site.serve(server, hosts | {"secret.test": [address(100)], "known.test": [address(101)]}, aliases)
    site.policies.apply(by_name(["*.api.test"], ask=["*.api.test", "known.test"]))
    assert site.is_blocked(address(1))
    for case, (name, version) in cases.items():
        found = site.resolve(resolvers[name], f"{case}.api.test", version)
        assert found == hosts[f"{case}.edge.test"], case
        assert all(map(site.reaches, found)), case
        assert not site.resolve(resolvers[name], "secret.test", version), case
    assert site.resolve(resolvers["dig"], "known.test") == {address(101)}
    assert site.is_blocked(address(101))
    seen = site.log.read_text()
    assert ("glibc4.api.test" in seen, "secret" in seen, "cluster.local" in seen) == (True, False, False)


def test_fqdn_rule_allows_every_ip_of_large_dns_answer(site, server, resolvers):
    options = ("+noedns", "+bufsize=1232", "+bufsize=4096", "+dnssec", "+tcp")
    commands = resolvers | {option: ["dig", option, *resolvers["dig"][1:]] for option in options}
    cases, numbers = list(product(commands, [(25, 1), (70, 1), (200, 1), (1, 70)])), count(1)
    hosts = {
        f"n{at}.test": {address(next(numbers), version) for version in [4] * ipv4 + [6] * ipv6}
        for at, (_, (ipv4, ipv6)) in enumerate(cases)
    }
    signatures = [f"{name}. IN RRSIG A 13 2 30 20400101000000 20200101000000 1 test. {'AAAA' * 22}" for name in hosts]
    site.serve(server, hosts, extra=signatures)
    site.policies.apply(by_name(["*.test"]))
    for at, (command, sizes) in enumerate(cases):
        found = site.resolve(commands[command], f"n{at}.test", (4, 6, 4)[at % 3]) & hosts[f"n{at}.test"]
        assert found if command == "musl" else found == hosts[f"n{at}.test"], (command, sizes)  # musl keeps 48 at most
        assert all(map(site.reaches, found)), (command, sizes)


@pytest.mark.parametrize("entity", ["world", "host", "remote-node"])
def test_dns_rules_apply_to_non_pod_dns_server(site, entity, resolvers):
    machine = site.world if entity == "world" else site.cluster.host("node1" if entity == "host" else "node2")
    sizes = product((4, 6), (1, 100))
    hosts = {
        f"v{version}-{size}.test": {address(version * 1000 + size + at) for at in range(size)}
        for version, size in sizes
    }
    site.serve(hosts=hosts | {"secret.other": [address(1)]}, on=machine)
    site.resolvers = {4: machine.ipv4, 6: machine.ipv6}
    site.policies.apply(by_name(["*.test"], ask=["*.test"], server={"toEntities": [entity]}))
    for name, addresses in hosts.items():
        assert site.resolve(resolvers["glibc"], name, int(name[1])) == addresses
        assert all(map(site.reaches, addresses))
        assert not site.resolve(resolvers["glibc"], "secret.other", int(name[1]))
