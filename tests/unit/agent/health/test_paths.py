"""Probes between two nodes, and the verdict on each pattern of failures."""

import re

import pytest
from msgspec.structs import replace

from services.agent.health.paths import judge, plan_probes
from tests.unit.agent.health.nodes import node

PROBES = plan_probes(node(1), node(2))


def test_the_pods_path_is_from_gateway_to_gateway() -> None:
    assert {(probe.name, probe.source, probe.destination) for probe in PROBES if probe.protocol == "tcp"} == {
        ("pods/tcp/ipv4", "10.0.1.1", "10.0.2.1"),
        ("pods/tcp/ipv6", "fd00:1::1", "fd00:2::1"),
        ("node/tcp/ipv4", "172.16.0.1", "172.16.0.2"),
        ("node/tcp/ipv6", "fc00::1", "fc00::2"),
    }


def test_only_what_both_nodes_have_is_probed() -> None:
    probes = plan_probes(replace(node(1), ipv6=""), replace(node(2), pod_cidrs=()))
    assert [probe.name for probe in probes] == ["node/icmp/ipv4", "node/tcp/ipv4"]


@pytest.mark.parametrize(
    ("failing", "state", "detail", "milliseconds"),
    [
        ("nothing", "reachable", "", 2),
        (".", "unreachable", "no answer at all", 0),
        ("pods", "unreachable", "no answer on the pods' path", 1),
        ("ipv6", "unreachable", "no answer over IPv6", 2),
        ("node", "impaired", "no answer at the node's address", 2),
        ("tcp", "impaired", "no answer by TCP", 2),
        ("node/icmp", "impaired", "no answer by ICMP at the node's address", 2),
        ("pods/icmp/ipv4|pods/tcp/ipv6", "impaired", "no answer to pods/icmp/ipv4, pods/tcp/ipv6", 2),
    ],
)
def test_failures_are_judged_and_put_in_few_words(failing: str, state: str, detail: str, milliseconds: int) -> None:
    seconds = {"node": 0.001, "pods": 0.002}
    answers = {probe: None if re.search(failing, probe.name) else seconds[probe.path] for probe in PROBES}
    health = judge(node(2).name, answers, 7)
    assert (health.state, health.detail, health.round_trip_ms) == (state, detail, milliseconds)
