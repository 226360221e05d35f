"""Nodes that reach each other through a VPN device, as with WireGuard or Tailscale."""

import pytest

from tests.cluster.hosts.checks import ailment, connectivity_test, failed, failures, usual_ways, wait_until_working
from tests.cluster.hosts.layouts import add_addresses, tun_link

pytestmark = pytest.mark.cluster

ALTERS_CLUSTER = True


def test_all_traffic_passes_over_an_underlay_without_ethernet(site, undo):
    hosts = [site.cluster.host(node.name) for node in site.cluster.state.nodes]
    tun_link(undo, *hosts)
    for number, host in enumerate(hosts, 1):
        ipv4, ipv6 = f"100.100.0.{number}", f"fd7a::{number}"
        add_addresses(host, "tun0", f"{ipv4}/24", f"{ipv6}/64")
        site.cluster.restart(f"agent/{host.name}", settings={"ipv4": ipv4, "ipv6": ipv6})
    ways = usual_ways(site)
    wait_until_working(ways)
    assert failures(ways) == {}
    assert failed(connectivity_test(site)) == []
    assert ailment(site) == ""
