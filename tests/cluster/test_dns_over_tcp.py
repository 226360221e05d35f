"""DNS over TCP under DNS rules, through the proxy of ``cilia-dns``, on real traffic."""

import asyncio
import json
import os
import signal
import socket
import struct
import subprocess
from contextlib import aclosing, closing, suppress
from ipaddress import ip_address
from pathlib import Path

import pytest

from cilia.model.dns.files import PROXY_DEVICE, STATUS_SOCKET, dns_directory
from cilia.model.dns.message import Rcode
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import service
from laboratory.dns.streams import Streams, answer, id_and_rcode, query
from laboratory.pool import Configuration, in_both_modes
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_until, wait_while

pytestmark = pytest.mark.cluster
CLUSTER_CONFIGS = in_both_modes(Configuration(nodes=2, external_host=True))
ALTERS_CLUSTER = True  # the proxy outlasts its rules

POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: names, namespace: shop}
specs:
  - endpointSelector: {matchLabels: {app: client}}
    egress:
      - toEntities: [all]
        toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*.example.test"}]}}]
      - toFQDNs: [{matchName: api.example.test}]
        toPorts: [{ports: [{port: "443", protocol: TCP}]}]
  - endpointSelector: {matchLabels: {app: dns}}
    ingress: [{fromEndpoints: [{matchLabels: {app: client}}]}]
"""
A, DENIED, AAAA = query("api.example.test"), query("denied.test", "A", 2), query("api.example.test", "AAAA", 3)


@pytest.fixture
def client(cluster, policies):
    policies.apply(POLICY)
    return cluster.pod("node1", "shop", "client", {"app": "client"})


@pytest.fixture
def server(cluster):
    return cluster.pod("node2", "shop", "dns", {"app": "dns"})


async def look_up(client, address, listener, *addresses, port=53):
    """Send a denied query between two allowed ones, and answer these in reverse order.

    Returns the source address and port that the server saw.
    """
    async with aclosing(Streams()) as streams:
        asking = await streams.connect(client.open_socket(socket.SOCK_STREAM, to=address), address, port)
        asking.send(A, DENIED, AAAA)
        asking.writer.write_eof()
        serving = await streams.accept(listener)
        assert [await serving.receive() for _ in range(3)] == [A, AAAA, b""]
        assert id_and_rcode(await asking.receive()) == (2, Rcode.NXDOMAIN)
        for asked in (AAAA, A):
            serving.send(
                wire := answer(asked, *(each for each in addresses if (":" in each) == (asked is AAAA)), aliases=2)
            )
            assert await asking.receive() == wire
        source, source_port, *_ = serving.writer.get_extra_info("peername")
        return source.removeprefix("::ffff:"), source_port


def supervisor_of(cluster, node="node1"):
    """Return the ID of the node's ``cilia-dns``, or 0."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
        probe.connect(str(dns_directory(cluster.layout.node_state(node)) / STATUS_SOCKET))
        return struct.unpack("3i", probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
    return 0


def workers_of(cluster):
    pid = supervisor_of(cluster)
    return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def on_node(cluster, program, *words):
    """Run ``ip`` or ``tc`` on node1; return True if it succeeds."""
    command = [program, "-n", cluster.layout.namespace("node1"), *words]
    return not subprocess.run(command, capture_output=True, check=False).returncode


@pytest.mark.parametrize("node", ["node1", "node2"])
async def test_tcp_dns_proxy_preserves_client_pod_ip_with_and_without_service(cluster, policies, client, node):
    server = cluster.pod(node, "shop", "dns", {"app": "dns"})
    listener, ports = server.listen(53), [{"port": 5353, "targetPort": 53}]
    Services(cluster).apply(service("dns", type="ClusterIP", selector={"app": "dns"}, ports=ports))
    frontends = json.loads(policies.cilia("service", "get", "shop/dns", "-o", "json").stdout)["cluster_ips"]
    for addresses, port in ((server.addresses, 53), (frontends, 5353)):
        for own, address in zip(client.addresses, addresses, strict=True):
            source, source_port = await look_up(client, address, listener, port=port)
            assert (source, source_port < 32768) == (own, True)
    assert not supervisor_of(cluster, "node2"), "that node has no DNS rule"


@pytest.mark.parametrize("place", ["outside", "node1", "node2"])
async def test_last_address_of_long_tcp_dns_answer_is_allowed_by_fqdn_rule(cluster, client, place):
    target = cluster.external_host()
    others = [str(ip_address(first) + index) for first in ("198.18.0.1", "2001:db8:53::1") for index in range(200)]
    with closing(cluster.external_host() if place == "outside" else cluster.host(place)) as host:
        listener = host.listen(53)
        async with echoing([target], tcp=(443,)):
            for address, learnt in zip(host.addresses, target.addresses, strict=True):
                assert not await reaches_tcp(client, learnt, 443, seconds=0.2)
                await look_up(client, address, listener, *others, learnt)
                assert await reaches_tcp(client, learnt, 443, seconds=5)


async def test_dns_proxy_closes_connection_when_server_is_down(client, server):
    async with aclosing(Streams()) as streams:
        asking = await streams.connect(client.open_socket(socket.SOCK_STREAM), server.ipv4, 53)
        asking.send(A)
        assert await asking.receive(4) == b""


async def test_dns_tcp_connection_survives_agent_exit_and_obeys_policy_changes(cluster, policies, client, server):
    listener = server.listen(53)
    async with aclosing(Streams()) as streams:
        asking = await streams.connect(client.open_socket(socket.SOCK_STREAM), server.ipv4, 53)
        asking.send(A)
        serving = await streams.accept(listener)
        assert await serving.receive() == A
        cluster.restart("agent/node1")
        serving.send(answer(A))
        assert await asking.receive() == answer(A)
        policies.apply(POLICY.replace("*.example.test", "denied.test"))
        asking.send(A, DENIED)
        assert (id_and_rcode(await asking.receive()), await serving.receive()) == ((1, Rcode.NXDOMAIN), DENIED)


async def test_dns_proxy_recovers_while_agent_and_nats_are_down(cluster, client, server):
    listener = server.listen(53)
    await look_up(client, server.ipv4, listener)
    cluster.kill("agent/node1")
    cluster.freeze("nats")
    try:
        for _ in range(10):
            os.kill(workers_of(cluster)[0], signal.SIGKILL)
            await look_up(client, server.ipv4, listener)
        for damage in ("ip link set {} down", "tc qdisc del dev {} clsact", "ip link del {}"):
            assert on_node(cluster, *damage.format(PROXY_DEVICE).split())
            for address in server.addresses:
                await look_up(client, address, listener)
        workers = workers_of(cluster)
        cluster.start("agent/node1", wait=False)
        await asyncio.sleep(5)
        await look_up(client, server.ipv4, listener)
        assert workers_of(cluster) == workers
    finally:
        cluster.thaw("nats")
        cluster.restart("agent/node1")


async def test_dns_proxy_is_reported_when_frozen_and_restarted_when_dead(cluster, policies, client, server):
    os.kill(frozen := await wait_until(lambda: supervisor_of(cluster)), signal.SIGSTOP)
    try:
        await wait_until(lambda: "cilia-dns" in policies.cilia("status").stdout)
    finally:
        os.kill(frozen, signal.SIGKILL)
    await wait_while(lambda: "cilia-dns" in policies.cilia("status").stdout)
    await look_up(client, server.ipv4, server.listen(53))


async def test_dns_proxy_follows_ports_of_dns_rules_and_exits_when_none_remain(cluster, policies, client, server):
    await look_up(client, server.ipv4, server.listen(53))
    policies.apply(POLICY.replace('"53"', '"1053"'))
    await look_up(client, server.ipv4, server.listen(1053), port=1053)
    policies.delete_all()
    await wait_while(lambda: supervisor_of(cluster), seconds=60)
    assert not on_node(cluster, "ip", "link", "show", PROXY_DEVICE)
