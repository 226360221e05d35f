"""Tests the rules, checks and ratios of the host policy benchmark."""

import os
from ipaddress import IPv4Network, collapse_addresses

import pytest

from bench.host_policy.checks import check_verdicts
from bench.host_policy.rules import allowed_networks, nftables_rules
from bench.host_policy.traffic import compare_sides
from bench.plain import plain_nodes
from bench.traffic import Sample
from cilia.cli.localcluster.external_host import create_external_host, external_host_of, host_of
from cilia.cli.localcluster.layout import Layout
from laboratory.faults.firewalls import set_firewall


def test_allowed_networks_cannot_be_merged():
    assert len(list(collapse_addresses(map(IPv4Network, allowed_networks())))) == 1000


def test_firewall_check_accepts_the_nftables_baseline_and_refuses_weaker_rules():
    layout = Layout(f"test-bench-{os.getpid()}")
    with plain_nodes(layout) as nodes:
        create_external_host(layout, nodes)
        node, world = host_of(layout, nodes[0]), external_host_of(layout)
        check_verdicts(node, world, has_firewall=False)
        set_firewall(node.network, nftables_rules())
        check_verdicts(node, world, has_firewall=True)
        set_firewall(node.network, nftables_rules().replace("ip saddr @allowed", ""))
        with pytest.raises(RuntimeError, match=r"does not deny 198\.51\.100\.16 to"):
            check_verdicts(node, world, has_firewall=True)


def test_ratio_to_nftables_is_that_of_the_worse_kind_of_traffic():
    def rates(**counts):
        return {side: [Sample(count, 1.0, 1.0, 0, 0)] for side, count in counts.items()}

    samples = {"rr": rates(policy=90, open=100, nftables=60), "crr": rates(policy=40, open=80, nftables=50)}
    found = {each.name: each.value for each in compare_sides("a", samples) if each.unit == "ratio"}
    assert found == {
        "a.rr.ratio": 0.9,
        "a.crr.ratio": 0.5,
        "a.nftables.rr.ratio": 1.5,
        "a.nftables.crr.ratio": 0.8,
        "a.nftables.ratio": 0.8,
    }
