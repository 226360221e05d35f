"""Tests the configuration variables that the agent passes to the BPF programs."""

from pathlib import Path

import pytest

from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from cilia.kernel.datapath.features import reads_kernel_context
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.loader.datapath import config_variables, disabled_protections
from services.agent.base.datapath.loader.devices import NodeDevices

OVERLAY = NodeDevices(host=2, net=3, vxlan=4, uplinks=(5,), mtu_bytes=1450)
NATIVE = NodeDevices(host=2, net=3, vxlan=0, uplinks=(5,), mtu_bytes=1500)


def given_by(devices: NodeDevices = OVERLAY, *, has_features: bool = True, **settings: object) -> dict[str, object]:
    config = Config(**{"node": NodeName("node1"), "ipv4": "192.0.2.1", **settings})  # type: ignore[arg-type]
    return dict(
        config_variables(config, devices, has_route_source=has_features, nat_entries=131072, reads_offload=has_features)
    )


def test_overlay_config_has_ifindex_mtu_and_port() -> None:
    found = given_by(OVERLAY)
    assert (found["overlay_ifindex"], found["overlay_mtu"], found["tunnel_port"]) == (4, 1450, 8472)
    assert found["is_native"] is False


def test_native_routing_bpf_config_has_no_overlay_device() -> None:
    found = given_by(NATIVE, routing=RoutingMode.NATIVE)
    assert (found["overlay_ifindex"], found["overlay_mtu"], found["is_native"]) == (0, 0, True)


def test_node_addresses_are_encoded_for_bpf_programs() -> None:
    found = given_by(ipv6="2001:db8::1")
    assert found["node_ipv4"] == 0xC0000201
    assert found["node_ipv6"] == bytes.fromhex("20010db8000000000000000000000001")
    assert given_by()["node_ipv6"] == bytes(16)


@pytest.mark.parametrize("reads", [False, True])
def test_bpf_packet_offload_validation_is_enabled_only_on_supporting_kernels(reads: bool) -> None:
    assert given_by(has_features=reads)["reads_offload"] is reads
    assert [words.split()[0] for words in disabled_protections(reads_offload=reads)] == ([] if reads else ["offload"])


def test_reading_kernel_skb_needs_linux_6_2_and_btf(tmp_path: Path) -> None:
    types = tmp_path / "vmlinux"
    assert not reads_kernel_context((6, 12), types)
    types.touch()
    assert [reads_kernel_context(kernel, types) for kernel in ((6, 1), (6, 2), (7, 0))] == [False, True, True]


def test_datapath_events_are_rate_limited_by_default_with_four_second_burst() -> None:
    given = given_by(node_event_limit=900)
    assert (given["event_rate"], given["event_burst"]) == (500, 2000)
    assert (given["node_event_rate"], given["node_event_burst"]) == (900, 3600)


@pytest.mark.parametrize(("seconds", "ticks"), [(0.0, 0), (1.0, TICKS_PER_SECOND), (5.0, 5 * TICKS_PER_SECOND)])
def test_datapath_trace_interval_is_converted_to_ticks(seconds: float, ticks: int) -> None:
    given = given_by(trace_seconds=seconds)
    assert (given["ticks_per_second"], given["trace_ticks"]) == (TICKS_PER_SECOND, ticks)


@pytest.mark.parametrize(("wanted", "quota"), [(8192, 8192), (100, 100), (20_000, 8192), (0, 8192)])
def test_pod_nat_quota_is_at_most_an_eighth_of_nat_map(wanted: int, quota: int) -> None:
    assert given_by(nat_quota=wanted)["nat_quota"] == quota


def test_masquerading_can_be_disabled() -> None:
    assert given_by()["masquerades"] is True
    assert given_by(masquerade=False)["masquerades"] is False
