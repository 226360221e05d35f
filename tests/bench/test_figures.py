"""Tests how the data plane benchmark computes rates, and the rule sets and policies it compares."""

import re

import pytest
import yaml

from bench.datapath import ratio, throughput, transactions
from bench.nftables import Order, rule_set
from bench.ours import CLIENT_POLICY, SERVER_POLICY
from bench.plain import address, mac
from bench.programs import compiled
from bench.traffic import Sample
from cilia.kernel.datapath.objects import read_variables


def sample(count: int, cpu_seconds: float) -> Sample:
    return Sample(count=count, seconds=1.0, cpu_seconds=cpu_seconds, p50_ns=5_000, p99_ns=9_000)


def test_benchmark_rate_is_computed_per_cpu_second() -> None:
    assert sample(1000, 0.5).per_second == 2000


def test_request_response_benchmark_results_include_rate_latency_and_cpu_cost() -> None:
    found = {each.name: each for each in transactions("rr", {"local": [sample(1000, 0.5), sample(1000, 1.0)]})}
    assert found["local.rr.per_s"].value == 1500
    assert (found["local.rr.p50_us"].value, found["local.rr.p99_us"].value) == (5, 9)
    assert (found["local.rr.cpu_us"].low, found["local.rr.cpu_us"].high) == (500, 1000)


def test_benchmark_throughput_is_reported_in_gigabits_per_second() -> None:
    found = {each.name: each for each in throughput({"vxlan": [sample(1_000_000_000, 1.0)]})}
    assert found["vxlan.stream.gbit_s"].value == pytest.approx(8)
    assert found["vxlan.stream.cpu_s_per_gb"].value == pytest.approx(1)


def test_benchmark_ratio_compares_samples_of_same_round() -> None:
    fast_then_slow = [sample(100, 1), sample(10, 1)]
    figure = ratio("local.ratio", fast_then_slow, fast_then_slow)
    assert (figure.low, figure.value, figure.high) == (1, 1, 1), "a slow moment meets both"


@pytest.mark.parametrize("order", Order)
def test_nftables_baseline_orders_port_rules_and_conntrack_rule_as_requested(order: Order) -> None:
    lines = rule_set(10, order).splitlines()
    rules = [number for number, line in enumerate(lines) if "dport" in line]
    (state,) = (number for number, line in enumerate(lines) if "ct state" in line)
    assert len(rules) == 10
    assert state == (rules[0] - 1 if order is Order.STATE_FIRST else rules[-1] + 1)


def test_benchmark_policies_are_cilium_network_policies() -> None:
    for text in (CLIENT_POLICY.format(port=1, last=2), SERVER_POLICY.format(count=10, port=1, last=2)):
        document = yaml.safe_load(text)
        assert document["kind"] == "CiliumNetworkPolicy"
        assert document["metadata"]["namespace"] == "bench"


def test_benchmark_baseline_pods_have_unique_ips_and_valid_macs() -> None:
    assert len({address(number) for number in range(2, 200)}) == 198
    assert all(re.fullmatch(r"([0-9a-f]{2}:){5}[0-9a-f]{2}", mac(number)) for number in range(2, 200))


def test_bpf_programs_used_only_by_full_benchmark_compile() -> None:
    with compiled("bare") as file:
        assert "peer_node" in read_variables(file)
