"""Probes between two nodes, and the verdict on each pattern of failures."""

import re

import pytest
from msgspec.structs import replace

from services.agent.features.node_health.paths import evaluate, plan_endpoint_probes, plan_probes
from tests.unit.agent.features.node_health.nodes import node

PROBES = plan_probes(node(1), node(2))


def test_node_health_probes_pod_network_between_gateway_ips() -> None:
    assert {(probe.name, probe.source, probe.destination) for probe in PROBES if probe.protocol == "tcp"} == {
        ("pods/tcp/ipv4", "10.0.1.1", "10.0.2.1"),
        ("pods/tcp/ipv6", "fd00:1::1", "fd00:2::1"),
        ("node/tcp/ipv4", "172.16.0.1", "172.16.0.2"),
        ("node/tcp/ipv6", "fc00::1", "fc00::2"),
    }


def test_node_health_probes_only_paths_and_ip_families_that_both_nodes_have() -> None:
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
def test_probe_failures_map_to_node_health_state_and_summary(
    failing: str, state: str, detail: str, milliseconds: int
) -> None:
    seconds = {"node": 0.001, "pods": 0.002}
    answers = {probe: None if re.search(failing, probe.name) else seconds[probe.path] for probe in PROBES}
    health = evaluate(node(2).name, answers, 7)
    assert (health.state, health.detail, health.round_trip_ms) == (state, detail, milliseconds)


@pytest.mark.parametrize(("client", "sources"), [("pods", ["10.0.1.0"]), ("node", ["172.16.0.1"]), ("", [])])
def test_health_endpoint_probes_use_first_address_of_pod_cidr(client: str, sources: list[str]) -> None:
    probes = plan_endpoint_probes(replace(node(1), ipv6=""), node(2), node_port_from=client)
    assert {(probe.name, probe.source, probe.destination) for probe in probes if probe.protocol == "tcp"} == {
        ("pod-to-pod/tcp/ipv4", "10.0.1.0", "10.0.2.0"),
        ("pod-to-pod/tcp/ipv6", "fd00:1::", "fd00:2::"),
        ("pod-to-node/tcp/ipv4", "10.0.1.0", "172.16.0.2"),
        *(("node-port/tcp/ipv4", source, "172.16.0.2") for source in sources),
    }


def test_health_endpoint_does_not_ping_a_node_with_the_host_firewall() -> None:
    probes = plan_endpoint_probes(node(1), replace(node(2), has_host_firewall=True), node_port_from="")
    assert {probe.protocol for probe in probes if probe.path == "pod-to-node"} == {"tcp"}


@pytest.mark.parametrize(
    ("failing", "state", "detail"),
    [
        ("pod-to-pod/tcp/ipv6", "unreachable", "from pod to pod by TCP over IPv6"),
        ("pod-to-pod/icmp", "impaired", "from pod to pod by ICMP"),
        ("pod-to-node", "impaired", "from a pod to the node's address"),
        ("pod-to-pod/(icmp/ipv4|tcp/ipv6)", "unreachable", "to pod-to-pod/icmp/ipv4, pod-to-pod/tcp/ipv6"),
        ("node-port", "impaired", "at a NodePort"),
        ("pod-to-node|node-port", "unreachable", "from a pod to the node's address, nor at a NodePort"),
        (
            "(node|pod-to-node|node-port)/tcp",
            "impaired",
            "by TCP at the node's address, nor from a pod to the node's address by TCP, nor at a NodePort",
        ),
    ],
)
def test_node_health_reports_failing_path_between_health_endpoints(failing: str, state: str, detail: str) -> None:
    probes = PROBES + plan_endpoint_probes(node(1), node(2), node_port_from="pods")
    health = evaluate(node(2).name, {probe: None if re.match(failing, probe.name) else 0.001 for probe in probes}, 7)
    assert (health.state, health.detail, health.endpoint_probed) == (state, f"no answer {detail}", True)
