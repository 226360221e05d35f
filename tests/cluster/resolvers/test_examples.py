"""The manual's example, and Cilium's examples of DNS policy, on real traffic."""

import re

import pytest

from tests.cluster.resolvers.site import address
from tests.unit.policy import corpus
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
def test_an_example_of_cilium(site, example):
    policy = (corpus.directory() / "cilium-policies" / example).read_text()
    assert open_ports(site, policy, {"org": "alliance", "app": "test-app"}, NAMES) == EXAMPLES[example]


def test_the_example_of_the_manual(site):
    policy = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/dns.md").read_text(), re.DOTALL)[1]
    names = ["api.example.com", "eu.storage.example.com", "www.example.com", "db.shop.svc.cluster.local", "example.org"]
    assert open_ports(site, policy, {"app": "billing"}, names) == [[443], [443], [], [], None]
