"""A floating egress address that the router learns by BGP."""

import subprocess
from contextlib import ExitStack
from dataclasses import replace

import pytest

from laboratory.egress.gateways import control_plane_stopped, wait_for_gateways
from laboratory.egress.manifests import ENABLED, GATEWAYS, egress_policy
from laboratory.wait import block_until
from tests.cluster import bgp
from tests.cluster.host_firewall.scene import Connection

pytestmark = pytest.mark.cluster
CLUSTER_CONFIG = replace(
    bgp.CLUSTER_CONFIG, agent_settings=(*ENABLED.items(),), loadbalancer_settings=(*ENABLED.items(),)
)
ADDRESSES = ("198.18.0.7", "2001:db8:e9::7")


def wait_for_route(network, node):
    """Wait until the router forwards both addresses only to one node."""
    peer = network.cluster.host(node).ipv4

    def is_only_hop(address):
        hops = network.router.paths(address).get(peer, {}).get("nexthops", ())
        command = ["ip", "-n", network.cluster.layout.hub, "-6" if ":" in address else "-4", "route", "show", address]
        words = subprocess.check_output(command, text=True).split()
        return words.count("via") == 1 and any(hop["ip"] in words for hop in hops)

    block_until(lambda: all(map(is_only_hop, ADDRESSES)))


def test_egress_connections_survive_a_restart_a_drain_and_the_death_of_a_bgp_gateway(network):
    cluster, site, router = network.cluster, network.site, network.router
    network.connect("bfd", bfd="true")
    network.apply(egress_policy(addresses=ADDRESSES, announce="bgp"))
    wait_for_gateways(cluster, *GATEWAYS)
    block_until(lambda: all(network.fabric.advertisers(each) == set(GATEWAYS) for each in ADDRESSES))
    wait_for_route(network, "node2")
    standby = router.paths(ADDRESSES[0])[cluster.host("node3").ipv4]
    assert (standby["metric"], standby["aspath"]["length"], standby.get("largeCommunity")) == (1, 2, None)
    with site.world.listen(8090) as listener:
        held = [Connection(site.client, address, listener) for address in site.world.addresses * 5]
    assert {each.source for each in held} == set(ADDRESSES)

    with router.recording() as changes:
        cluster.kill("agent/node2")
        cluster.start("agent/node2")
        block_until(lambda: [each["state"] for each in network.show("bgp", "peers")] == ["established"] * 3)
        assert all(each.works() for each in held)
    assert not changes

    with ExitStack() as drained:
        drained.callback(network.cilia, "node", "undrain", "node2")
        network.cilia("node", "drain", "node2")
        wait_for_route(network, "node3")
        assert all(each.works() for each in held)
    wait_for_route(network, "node2")

    block_until(lambda: {each["bfd"] for each in network.show("bgp", "peers")} == {"up"})
    with control_plane_stopped(cluster), network.fabric.silenced("node2"):
        wait_for_route(network, "node3")
        assert all(each.works() for each in held)
