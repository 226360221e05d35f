"""Restarts of the agent, the speaker and the control plane withdraw no route."""

import pytest

from cilia.cli.localcluster import processes
from laboratory.balancing.manifests import service
from laboratory.bgp.manifests import ALL_SERVICES, POD_NETWORKS
from laboratory.wait import block_until
from tests.cluster.bgp.network import NODES

pytestmark = pytest.mark.cluster
ALTERS_CLUSTER = True
ROUNDS = 20
GRACEFUL = {"gracefulRestart": {"enabled": True}}
SLOW_BFD = "10x500ms"
"""A busy test machine must not look like a failure."""


def wait_for_bfd(network):
    block_until(lambda: [each["bfd"] for each in network.show("bgp", "peers")] == ["up"] * 3)


def test_agent_and_control_plane_kills_do_not_change_bgp_routes(network):
    cluster = network.cluster
    network.connect("bfd 10 500 500", entries=(ALL_SERVICES, POD_NETWORKS), bfd=SLOW_BFD)
    addresses = network.site.expose(externalTrafficPolicy="Local").balancer_ips
    network.wait_for(addresses)
    wait_for_bfd(network)

    def counters():
        return [
            (each["connectionsEstablished"], each["messageStats"]["updatesRecv"])
            for each in network.router.neighbours().values()
        ]

    def wait_for_agent():
        block_until(lambda: network.show("bgp", "peers", "--node", "node1"))
        assert all(network.backends(each, 5) for each in addresses)

    before = counters()
    with network.router.recording() as changes:
        for _ in range(ROUNDS):
            cluster.restart("agent/node1")
            wait_for_agent()
        processes.terminate([cluster.process("agent/node1")])  # as in an upgrade, a map is replaced
        cluster.start("agent/node1", settings={"maps-conntrack": "40000"})
        wait_for_agent()
        cluster.kill("service/loadbalancer-1")
        cluster.restart("agent/node1")
        cluster.start("service/loadbalancer-1")
        wait_for_agent()
    assert (changes, counters()) == ([], before)

    cluster.kill("agent/node1")
    network.site.services.store(service(externalTrafficPolicy="Local", selector={"name": "web2"}))
    cluster.start("agent/node1")
    network.wait_for(addresses, ["node2"])


@pytest.mark.parametrize(("bfd", "rounds"), [("false", ROUNDS), (SLOW_BFD, 2)])
def test_bgp_speaker_graceful_restart_withdraws_no_routes(network, bfd, rounds):
    fabric = network.fabric
    network.connect(*(["bfd 10 500 500"] if bfd == SLOW_BFD else []), bfd=bfd, **GRACEFUL)
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses)
    with network.router.recording() as changes:
        for _ in range(rounds):
            if bfd == SLOW_BFD:
                wait_for_bfd(network)
            opened = network.sessions_opened()
            fabric.restart_speaker("node1")
            assert all(network.backends(each, 5) for each in addresses)
            block_until(lambda opened=opened: network.sessions_opened() > opened)
            block_until(
                lambda: not any(network.router.paths(at).get(fabric.ipv4[0], {}).get("stale") for at in addresses)
            )
    assert [line for line in changes if line.count("nexthop") < 3] == []


def test_bfd_removes_routes_of_unresponsive_node_despite_graceful_restart(network):
    """Without BFD, the routes would outlast the test's patience: 90 s, and then 120 s."""
    network.connect("bfd", bfd="true", **GRACEFUL)
    addresses = network.site.expose(externalTrafficPolicy="Local").balancer_ips
    network.wait_for(addresses)
    wait_for_bfd(network)
    with network.router.recording() as changes, network.fabric.silenced("node1"):
        network.wait_for(addresses, NODES[1:])
        assert network.backends(addresses[0]) == {"web2", "web3"}
    assert [line for line in changes if line.count("nexthop") == 2]
    network.wait_for(addresses)
