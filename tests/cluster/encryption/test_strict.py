"""A strict node neither sends nor accepts clear text, even if its configuration is damaged."""

import socket

import pytest

from cilia.cli.localcluster.namespaces import ip
from laboratory.encryption import encrypt
from laboratory.faults.untrusted_host import stranger_on
from laboratory.pool import in_both_modes
from laboratory.traffic.capture import MARKER, VXLAN_PORT
from laboratory.wait import PATIENCE_SECONDS, block_until
from tests.cluster.attacks.datagrams import datagram
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.nodes import are_peers, devices_of, frozen, show
from tests.cluster.encryption.traffic import lossless_traffic, lossy_traffic, no_clear_text, pods_on
from tests.cluster.test_faults import count_drops

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)


def damage(cluster, node, part):
    host, (device,) = cluster.host(node), devices_of(cluster, node)
    (rule,) = (each for each in show(host, "rule") if each.get("dport") == VXLAN_PORT)
    commands = {
        "device": f"link del {device}",
        "link": f"link set {device} down",
        "rule": f"rule del priority {rule['priority']} dport {VXLAN_PORT}",
        "route": f"route del default dev {device} table {rule['table']}",
        "table": f"route flush table {rule['table']}",
    }
    ip(f"-n {host.network}", [commands[part]])


@pytest.mark.parametrize("part", ["device", "link", "rule", "route", "table"])
def test_broken_wireguard_config_leaks_no_cleartext_and_is_repaired(encrypted, part):
    near, far = pods_on(encrypted, "node1", "node2")
    with no_clear_text(encrypted), lossy_traffic((near, far), (far, near)) as traffic:
        traffic.assert_encrypted(encrypted, "node1", "node2")
        with frozen(encrypted, "agent/node1"):
            damage(encrypted, "node1", part)
            traffic.assert_blocked()
        traffic.assert_encrypted(encrypted, "node1", "node2")
    block_until(lambda: are_peers(encrypted))


def test_cleartext_from_node_ip_is_accepted_only_while_encryption_is_off(unencrypted, configuration, policies):
    cluster = unencrypted
    server, client = pods_on(cluster, "node1", "node2")
    packets = [datagram(*ends, MARKER, dport=7000) for ends in zip(client.addresses, server.addresses, strict=True)]

    def send(routing):
        for packet in packets:
            if routing == "native":
                host.send("node1", packet)
            else:
                host.tunnel("node1", packet, client.endpoint.identity, outer=cluster.host("node2").ipv4)

    with stranger_on(cluster) as host, lossless_traffic(cluster, client, server):
        listener = server.listen(7000, socket.SOCK_DGRAM)
        listener.settimeout(PATIENCE_SECONDS)
        send(configuration.routing)
        assert [listener.recv(64) for _ in packets] == [MARKER, MARKER]
        encrypt(cluster, "enable")
        before = count_drops(cluster)
        send("overlay")
        send("native")
        block_until(lambda: (count_drops(cluster) - before)["node1 UNENCRYPTED"] >= 2 * len(packets))
        listener.settimeout(0.2)
        with pytest.raises(TimeoutError):
            listener.recv(64)
    block_until(
        lambda: "DROPPED: unencrypted" in policies.cilia("observe", "--verdict", "DROPPED", "--last", "4").stdout
    )
