"""Encryption on hosts with a closed port, without WireGuard, or with a strict rp_filter."""

from pathlib import Path

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import set_sysctls
from cilia.contracts.encryption import DEFAULT_PORT
from cilia.runtime.net.netns import inside
from cilia.runtime.netlink.generic import kernel_has_wireguard
from laboratory.encryption import encrypt, run_encrypt
from laboratory.partitions import partition
from laboratory.pool import in_both_modes
from laboratory.wait import block_until
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.nodes import (
    NODES,
    devices_of,
    mtu_of,
    reconfigured,
    status_of,
    stragglers_of,
    wait_until_settled,
)
from tests.cluster.encryption.traffic import lossless_traffic, marked_traffic, no_clear_text, pods_on

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)


def test_enabling_encryption_waits_and_reports_blocked_wireguard_port(unencrypted):
    with lossless_traffic(unencrypted, *pods_on(unencrypted, *NODES)) as traffic:
        with partition(unencrypted, "node1", "node2", only=f"udp dport {DEFAULT_PORT}"):
            encrypt(unencrypted, "enable", "--no-wait")
            block_until(lambda: str(DEFAULT_PORT) in stragglers_of(unencrypted).get("node1", ""))
            run = run_encrypt(unencrypted, "enable", "--timeout", "2")
            assert (run.returncode, "node2" in run.stderr, "handshake" in run.stderr) == (3, True, True), run.stderr
            traffic.wait_for_echoes()
            assert status_of(unencrypted)["plan"]["step"]["phase"] == "handshakes"
        wait_until_settled(unencrypted)


def test_node_without_wireguard_blocks_enabling_encryption_until_rolled_back(unencrypted):
    """If this kernel has WireGuard, a missing wireguard-go takes the place of a missing module."""
    program, reason = ("/missing", "not an executable") if kernel_has_wireguard() else ("", "kernel has no WireGuard")
    pods = pods_on(unencrypted, "node1", "node3")
    mtus = [*map(mtu_of, pods)]
    with lossless_traffic(unencrypted, *pods):
        with reconfigured(unencrypted, "node3", {"wireguard-go": program}):
            encrypt(unencrypted, "enable", "--no-wait")
            block_until(lambda: reason in stragglers_of(unencrypted).get("node3", ""))
            run = run_encrypt(unencrypted, "enable", "--timeout", "1")
            assert (run.returncode, reason in run.stderr) == (3, True), run.stderr
            encrypt(unencrypted, "disable")
            assert not any(devices_of(unencrypted, node) for node in NODES)
            assert [*map(mtu_of, pods)] == mtus
        encrypt(unencrypted, "enable")


@pytest.fixture
def strict_rp_filter(unencrypted):
    def set_mode(mode):
        for node in NODES:
            values = {f"ipv4/conf/{device}/rp_filter": mode for device in ("all", "default", "eth0")}
            set_sysctls(unencrypted.layout.namespace(node), values)

    set_mode("1")
    yield
    set_mode("0")


def rp_filter_of(host):
    with inside(netns_path(host.network)):
        return Path("/proc/sys/net/ipv4/conf/eth0/rp_filter").read_text().strip()


@pytest.mark.usefixtures("strict_rp_filter")
def test_encryption_changes_lose_no_packet_with_strict_rp_filter(cluster):
    pods = pods_on(cluster, "node1", "node2")
    host, other = cluster.host("node1"), cluster.host("node2")
    with marked_traffic(pods, (host, pods[1]), (host, other)) as traffic:
        for change in ("enable --nodes", "rotate"):
            encrypt(cluster, *change.split())
            assert rp_filter_of(host) == "1"
            with no_clear_text(cluster):
                traffic.assert_encrypted(cluster, "node1", "node2")
        encrypt(cluster, "disable")
    assert (traffic.losses(), rp_filter_of(host)) == ([], "1")
