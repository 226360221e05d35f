"""Tests that kernel notifications alone make the agent restore its state, also that of BGP."""

import subprocess

import pytest

from laboratory.pool import Configuration
from laboratory.wait import block_until

pytestmark = pytest.mark.cluster
CLUSTER_CONFIG = Configuration(
    nodes=2,
    external_host=True,
    agent_settings=(("health-period-seconds", "60"), ("drift-seconds", "3600"), ("routes-refresh-seconds", "3600")),
)
ALTERS_CLUSTER = True
STATE = """
ip route show table all | grep -E 'cilia_|lxc0 |{pod}'; ip neigh show dev {pod}; ip -o addr show cilia_host
tc qdisc show dev cilia_net; cat /sys/class/net/cilia_host/mtu
"""
DAMAGE = (
    "ip route flush table 3098",
    "ip -6 route flush table 3098",
    "ip link set cilia_net down",
    "ip link del cilia_host",
    "ip link set cilia_host mtu 1300",
    "tc qdisc del dev cilia_net clsact",
    "echo 1 >/proc/sys/net/ipv6/conf/cilia_host/disable_ipv6",
    "echo 1 >/proc/sys/net/ipv6/conf/{pod}/disable_ipv6",
    "ip link set {pod} down",
    "ip route flush dev {pod}",
    "ip neigh flush dev {pod} nud permanent",
    "ip route replace blackhole $(ip route show dev {pod} | cut -d' ' -f1)",
    "ip route replace blackhole $(ip route show proto 193 | head -1 | cut -d' ' -f1)",
    "ip link set lxc0 down",
    "ip link del lxc0",
)


def test_deleted_kernel_state_is_restored_without_a_periodic_check(network):
    def run(script):
        command = ["sh", "-c", script.format(pod=network.site.client.endpoint.host_interface)]
        return subprocess.run(
            ["ip", "netns", "exec", network.site.node.network, *command], capture_output=True, check=False
        )

    def state():
        return set(run(STATE).stdout.splitlines())

    network.connect()
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses, ["node1", "node2"])
    before = state()
    for damage in DAMAGE:
        assert run(damage).returncode == 0, damage
        try:
            block_until(lambda: before <= state())
        finally:
            print(damage, "left missing:", before - state())
    pin = network.cluster.layout.pins / "node1/links_sockets/link_connect4"
    pin.unlink()
    block_until(pin.exists)
    network.wait_for(addresses, ["node1", "node2"])
    assert network.backends(addresses[0]) == {"web1", "web2"}
