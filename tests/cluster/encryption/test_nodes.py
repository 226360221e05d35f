"""Node-to-node encryption."""

import socket
from pathlib import Path

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import ip
from cilia.runtime.net.netns import inside
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import endpoint_slices, service
from laboratory.encryption import encrypt, through_wireguard
from laboratory.pool import Configuration
from laboratory.traffic.bulk_transfer import transfer
from laboratory.traffic.capture import capture
from laboratory.wait import PATIENCE_SECONDS
from tests.cluster.encryption.nodes import devices_of, frozen
from tests.cluster.encryption.traffic import lossy_traffic, marked_traffic, no_clear_text, pods_on
from tests.cluster.routing.peers import ALL, answering, make_peers, reached_by

CLUSTER_CONFIG = Configuration(nodes=2, external_host=True)
ALTERS_CLUSTER = True


@pytest.fixture(scope="module")
def hosts(shared_cluster):
    """Both nodes, with a strict rp_filter."""
    found = [shared_cluster.host(node) for node in ("node1", "node2")]
    for host in found:
        with inside(netns_path(host.network)):
            for scope in ("all", "default", "eth0"):
                Path("/proc/sys/net/ipv4/conf", scope, "rp_filter").write_text("1")
    encrypt(shared_cluster, "enable", "--nodes")
    for host in found:
        ip(f"-n {host.network}", ["neigh flush dev eth0"])
    return found


async def test_pods_and_hosts_reach_all_peers_with_node_encryption(cluster, hosts):
    peers = make_peers(cluster)
    others = peers.others()
    async with answering(others.values()):
        for client in (peers.client, peers.host):
            with through_wireguard(cluster, "node1", "node2", packets=12):
                assert await reached_by(client, others) == dict.fromkeys(others, ALL)


@pytest.mark.parametrize(("target", "family"), [("host", 0), ("host", 1), ("pod", 0)])
async def test_large_encrypted_transfer_from_host_is_not_fragmented(cluster, hosts, target, family):
    server = hosts[1] if target == "host" else pods_on(cluster, "node2")[0]
    with no_clear_text(cluster), through_wireguard(cluster, "node1", "node2", packets=100):
        result = await transfer(hosts[0], server, server.addresses[family], 9000, megabytes=100)
    assert result.received == result.sent


def test_node_port_traffic_to_backend_on_another_node_is_encrypted(cluster, hosts):
    manifest, world = service(type="NodePort", selector=None), cluster.external_host()
    for port in manifest["spec"]["ports"]:
        port["nodePort"] = 31000
    Services(cluster).apply(manifest, *endpoint_slices("web", {each: {"ready": True} for each in hosts[1].addresses}))
    targets = [(world, address, 31000) for address in hosts[0].addresses]
    with (
        capture(cluster, outside=world.addresses) as wire,
        marked_traffic(targets=targets, servers=hosts[1:]) as traffic,
    ):
        traffic.assert_encrypted(cluster, "node1", "node2")
    assert [*wire.problems(), *traffic.losses()] == []


def call_api_port(client, address, seconds=PATIENCE_SECONDS):
    with inside(netns_path(client.network)):
        socket.create_connection((address, 6443), seconds).close()


def test_only_a_nodes_own_flows_to_exempt_ports_work_without_wireguard_device(cluster, hosts):
    (pod,), (one, other) = pods_on(cluster, "node1"), hosts
    with no_clear_text(cluster), lossy_traffic((one, other), (pod, other)) as traffic:
        traffic.assert_encrypted(cluster, "node1", "node2")
        with frozen(cluster, "agent/node1"):
            ip(f"-n {one.network}", [f"link del {name}" for name in devices_of(cluster, "node1")])
            traffic.assert_blocked()
            other.listen(6443)
            for address in other.addresses:
                call_api_port(one, address)
                with pytest.raises(OSError, match=r"timed out|unreachable"):  # it keeps its address, so it is encrypted
                    call_api_port(pod, address, seconds=1)
        traffic.assert_encrypted(cluster, "node1", "node2")
        for address in other.addresses:
            call_api_port(pod, address)
