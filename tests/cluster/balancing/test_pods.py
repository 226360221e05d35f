"""Tests connections from pods to Services with real sockets."""

from contextlib import ExitStack, closing
from ipaddress import ip_address
from itertools import cycle, islice
from socket import SHUT_WR

import pytest
from scapy.layers.inet import IP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether

from laboratory.balancing.clients import REFUSED, Flow, ask, outcome
from laboratory.balancing.manifests import TARGET_PORT, endpoint_slices
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from services.agent.core.balancer.frontends import Kind
from tests.cluster.balancing.flows import frames_of, open_flows, ways_of

pytestmark = pytest.mark.cluster

DENY_ALL = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed, namespace: shop}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
"""


def test_loss_of_all_backends_breaks_tcp_socket_but_udp_socket_recovers_later(site: Site) -> None:
    """Without a usable backend, TCP and UDP both fail; the UDP socket recovers afterwards."""
    targets = site.targets(site.expose(selector={"name": "web1"}), Kind.CLUSTER_IP)
    with open_flows(ways_of([site.client], targets)) as flows:
        assert {flow.ask().backend for flow in flows} == {"shop/web1"}
        site.expose(selector={"name": "web2"}, internalTrafficPolicy="Local")
        for flow in flows:
            with pytest.raises((ConnectionRefusedError, ConnectionResetError)):
                flow.ask()
        site.expose(selector={"name": "web2"})
        assert {flow.ask().backend for flow in flows if flow.target.protocol == "udp"} == {"shop/web2"}


def test_service_flows_keep_their_backends_while_other_backends_change(site: Site) -> None:
    targets = site.targets(site.expose(selector=None), Kind.CLUSTER_IP)
    staying = [address for pod in site.web for address in pod.addresses]
    others = [f"{prefix}{number}" for prefix in ("9.0.0.", "2001:db8:9::") for number in range(1, 8)]
    site.services.apply(*endpoint_slices("web", {each: {} for each in staying}))
    with open_flows(ways_of([site.client], targets * 25)) as flows:
        answers = [flow.ask() for flow in flows]
        assert len({each.backend for each in answers}) == 3
        for addresses in (others + staying, staying[::-1]) * 2:
            site.services.apply(*endpoint_slices("web", {each: {} for each in addresses}))
            assert [flow.ask() for flow in flows] == answers


def test_hairpin_connections_reusing_source_ports_pass_deny_all_policy(site: Site, policies: Policies) -> None:
    pod, sources = site.web[0], set[str]()
    targets = site.targets(site.expose(selector={"name": "web1"}), Kind.CLUSTER_IP)
    policies.apply(DENY_ALL)
    with frames_of(site.node.network, "eth0") as frames:
        for target, port in islice(zip(cycle(targets), cycle(range(5000, 5003))), 500):
            with closing(Flow(pod, target, source_port=port)) as flow:
                sources.add(flow.ask().source)
                if target.protocol == "tcp":
                    flow.socket.shutdown(SHUT_WR)
                    assert not flow.socket.recv(1)
    assert len(sources) == 2
    to_substitutes = [ip_address(own).packed + ip_address(each).packed for own in pod.addresses for each in sources]
    assert not any(ends in frame for ends in to_substitutes for frame in frames)


def test_one_source_port_connects_to_two_frontends_and_backend_concurrently(site: Site) -> None:
    row = site.expose(selector={"name": "web2"})
    for inner, outer in zip(site.targets(row, Kind.CLUSTER_IP), site.targets(row, Kind.LOAD_BALANCER), strict=True):
        direct = inner._replace(address=site.web[1].addresses[inner.is_ipv6], port=TARGET_PORT)
        with ExitStack() as stack:
            flows = [
                stack.enter_context(closing(Flow(site.client, to, source_port=6000))) for to in (inner, outer, direct)
            ]
            assert len({flow.ask(3000) for flow in flows * 2}) == 3


def test_offloaded_checksum_matches_translated_pseudo_header(site: Site) -> None:
    """No veth finishes it, and no receiver behind one would notice a wrong one."""
    served = site.targets(site.expose(selector={"name": "web1"}), Kind.CLUSTER_IP)
    refused = site.targets(site.expose("void", selector={"name": "nobody"}), Kind.CLUSTER_IP)
    with frames_of(site.client.network, "eth0") as near, frames_of(site.web[0].network, "eth0") as far:
        assert {ask(site.client, target).backend for target in served} == {"shop/web1"}
        assert {outcome(site.client, target) for target in refused} == {REFUSED}
    carried = [Ether(frame).payload for frame in near + far]
    packets = [ip for ip in carried if isinstance(ip, IP | IPv6) and ip.payload.name in ("TCP", "UDP")]
    assert len(packets) > 30
    for ip in packets:
        pseudo = (
            int(ip_address(ip.src))
            + int(ip_address(ip.dst))
            + len(ip.payload)
            + (ip.proto if ip.version == 4 else ip.nh)
        )
        assert (ip.payload.chksum - pseudo) % 0xFFFF == 0, ip.summary()
