"""Tests external Service traffic that arrives at one node and has its backend on another."""

import errno
import socket
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_address

import pytest

from cilia.cli.localcluster import external_host
from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.clients import SILENCE_SECONDS, SILENT, Flow, Target, ask, outcome
from laboratory.balancing.manifests import TARGET_PORT
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from services.agent.core.balancer.frontends import Kind
from tests.cluster.balancing.flows import frames_of

IP_MTU_DISCOVER, IP_MTU, IPV6_MTU = 10, 14, 24
UDP_LENGTH = (8 + 1).to_bytes(2)
"""The length field of a request of one byte, which follows the destination port."""
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: clients, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress:
    - fromEntities: [cluster, host, remote-node]
    - fromCIDR: ["%s/32", "%s/128"]
"""
both_ways = pytest.mark.parametrize("way", ["snat", "dsr"])


def remote_targets(site: Site, way: str) -> list[Target]:
    return site.targets(site.expose(way, {"forwarding-mode": way}, selector={"name": "web2"}), Kind.LOAD_BALANCER)


@pytest.fixture
def unlearned(site: Site) -> Iterator[None]:
    """Nobody remembers the MTU of a path, before the test and after it."""

    def forget() -> None:
        for machine in (site.world, site.web[1]):
            for family in "46":
                ip(f"-{family} -n {machine.network}", ["route flush cache"])

    forget()
    yield
    forget()


def test_backend_cidr_policy_matches_external_client_ip(site: Site, policies: Policies) -> None:
    """A CIDR rule on the backend matches the external client, even through another node."""
    targets = [*remote_targets(site, "snat"), *remote_targets(site, "dsr")]
    policies.apply(POLICY % site.world.addresses)
    assert {outcome(site.world, target) for target in targets} == {"shop/web2"}
    with closing(Flow(site.world, targets[0])) as flow:
        flow.ask()
        policies.apply(POLICY % (external_host.ROUTER, external_host.ROUTER_IPV6))
        flow.socket.settimeout(SILENCE_SECONDS)
        with pytest.raises(TimeoutError):
            flow.ask()
    assert {outcome(site.world, target, seconds=SILENCE_SECONDS / 3) for target in targets} == {SILENT}


@both_ways
@pytest.mark.usefixtures("unlearned")
def test_full_size_service_packet_is_delivered_or_gets_icmp_mtu_error(site: Site, way: str) -> None:
    """A full-size packet is delivered despite the forwarding overhead, or causes an ICMP error."""
    tcp, udp, tcp6, udp6 = remote_targets(site, way)
    assert {ask(site.world, target, size=20_000).backend for target in (tcp, tcp6)} == {"shop/web2"}
    with closing(Flow(site.world, udp)) as flow:
        flow.socket.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, 0)
        assert flow.ask(1472).backend == "shop/web2"
    for target, option, fits in (
        (udp, (socket.IPPROTO_IP, IP_MTU), 1434),
        (udp6, (socket.IPPROTO_IPV6, IPV6_MTU), 1410),
    ):
        with closing(Flow(site.world, target)) as flow:
            with pytest.raises(OSError, match=f"Errno {errno.EMSGSIZE}"):
                flow.ask(1452)
            assert flow.ask(1452).backend == "shop/web2"
            assert flow.socket.getsockopt(*option) == fits


@both_ways
@pytest.mark.usefixtures("unlearned")
def test_path_mtu_discovery_works_for_service_download(site: Site, way: str) -> None:
    """Path MTU discovery works for service flows, because ICMP errors reach the backend."""
    hub = f"-n {site.cluster.layout.hub}"
    ip(hub, [f"route add {address} dev {external_host.BRIDGE_PORT} mtu lock 1300" for address in site.world.addresses])
    try:
        for target in remote_targets(site, way)[::2]:
            with closing(Flow(site.world, target)) as flow:
                assert {flow.ask(10_000).backend for _ in range(100)} == {"shop/web2"}
    finally:
        ip(hub, [f"route del {address}" for address in site.world.addresses])


def test_packet_to_unused_load_balancer_port_does_not_loop(site: Site) -> None:
    for target in site.targets(site.expose(), Kind.LOAD_BALANCER)[1::2]:
        assert ask(site.world, target)
        unused = target._replace(port=81)
        with frames_of(site.node.network, "eth0") as frames:
            assert outcome(site.world, unused, seconds=SILENCE_SECONDS) == SILENT
        # The port sets the datagram apart from late segments of earlier connections to the address.
        marks = ip_address(unused.address).packed, unused.port.to_bytes(2) + UDP_LENGTH
        copies = [frame.hex() for frame in frames if all(mark in frame for mark in marks)]
        assert len(copies) == 1, copies


def test_connection_with_source_port_equal_to_node_port_gets_replies(site: Site) -> None:
    """Replies to a source port that equals a NodePort are not mistaken for service traffic."""
    site.backends.serve(site.world)
    try:
        for frontend in site.targets(site.expose(), Kind.NODE_PORT):
            target = Target(site.world.addresses[frontend.is_ipv6], TARGET_PORT, frontend.protocol)
            for client in (site.client, site.node):
                with closing(Flow(client, target, source_port=frontend.port)) as flow:
                    assert flow.ask().backend == "world"
    finally:
        site.backends.stop(site.world)
