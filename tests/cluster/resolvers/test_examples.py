"""The manual's example, and Cilium's examples of DNS policy, on real traffic."""

import re

import pytest

from laboratory.wait import block_until
from tests.cluster.resolvers.site import address
from tests.unit.model.policy import corpus
from tools.tree import ROOT

NAMES = [
    "cilium.io",
    "sub.cilium.io",
    "x.sub.cilium.io",
    "www.cilium.io",
    "special-1service.api.cilium.io",
    "my-remote-service.com",
]
EXAMPLES = {
    "l3/fqdn/fqdn.yaml": [[], [], [], [], [], [80, 443]],
    "l7/dns/dns.yaml": [[80], [80], None, [], [80], None],
    "l7/dns/dns-upgrade.yaml": [[80, 443], [80, 443], [], [], [], []],
    "l7/dns/dns-visibility.yaml": [[80, 443], [80, 443], [80, 443], [], [], []],
}


def open_ports(site, policy, labels, names):
    """Return the ports that are open for each name, or None if it cannot be looked up."""
    site.client.relabel(labels)
    site.serve(hosts={name: [address(at)] for at, name in enumerate(names, 1)})
    site.policies.apply(policy)
    return [
        found and [port for port in (80, 443) if not site.is_blocked(found, port)]
        for found in map(site.open_resolver(), names)
    ]


@pytest.mark.parametrize("example", EXAMPLES)
def test_cilium_dns_example_allows_expected_ports(site, example):
    policy = (corpus.directory() / "cilium-policies" / example).read_text()
    assert open_ports(site, policy, {"org": "alliance", "app": "test-app"}, NAMES) == EXAMPLES[example]


def test_documented_dns_policy_example_allows_expected_ports(site):
    policy = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/guides/dns.md").read_text(), re.DOTALL)[1]
    names = ["api.example.com", "eu.storage.example.com", "www.example.com", "db.shop.svc.cluster.local", "example.org"]
    assert open_ports(site, policy, {"app": "billing"}, names) == [[443], [443], [], [], None]


def test_policy_generated_from_observed_dns_lookups_allows_them(site, resolvers):
    hosts = {f"{name}.test": {address(at), address(at, 6)} for at, name in enumerate([*resolvers, "other"], 1)}
    site.serve(hosts=hosts)
    site.client = site.cluster.pod("node1", "default", "recorded", {"app": "recorded"})

    def visit_all():
        for name, resolver in resolvers.items():
            assert site.resolve(resolver, f"{name}.test") == hosts[f"{name}.test"]
            assert all(map(site.reaches, hosts[f"{name}.test"]))

    def generate():
        text = site.policies.cilia("policy", "generate", "--from-flows", "--workload", "default/recorded").stdout
        return all(text.count(f" {name}.test") >= 2 for name in resolvers) and text  # asked, and connected to

    visit_all()
    site.policies.apply(block_until(generate))
    visit_all()
    assert not site.resolve(resolvers["musl"], "other.test")
    assert all(map(site.is_blocked, hosts["other.test"]))
