"""Real sockets fail at once if their egress policy denies them."""

import errno
import socket
from contextlib import closing

import pytest

from cilia.contracts.services import SERVICES
from laboratory.balancing.manifests import PORT, service
from tests.cluster.host_firewall.scene import CLOSED, DENY_ALL, at, listen, pod_policy

pytestmark = pytest.mark.cluster
BEFORE_RETRANSMISSION_SECONDS = 0.5
AT_ONCE = [errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ECONNREFUSED, errno.EACCES]


def error_of(client, kind, address, port):
    with closing(client.open_socket(kind, to=address)) as opened:
        opened.settimeout(BEFORE_RETRANSMISSION_SECONDS)
        try:
            opened.connect((address, port))
            opened.send(b"?")
            return opened.recv(1)
        except OSError as error:
            return error.errno


def errors(client, server, port=CLOSED):
    """Return the errors of TCP and UDP over IPv4, and then over IPv6. None is a timeout."""
    kinds = socket.SOCK_STREAM, socket.SOCK_DGRAM
    return [error_of(client, kind, address, port) for address in server.addresses for kind in kinds]


def test_pod_fails_at_once_only_if_its_egress_is_denied(scene):
    client, other, web = scene.pod("node1", "client"), scene.pod("node2", "other"), scene.pod("node2", "web")
    scene.services.apply(service(type="ClusterIP"))
    frontend = at(*scene.services.read(SERVICES)["shop/web"].cluster_ips)
    scene.apply(pod_policy("client", ingress=[{}], egress=[{}]), pod_policy("web", ingress=[{}]))
    for server in (other, scene.peer, scene.node, scene.world):
        listen(server, CLOSED)
        for _ in ("evaluated", "cached"):
            assert errors(client, server) == AT_ONCE, server.name
            assert errors(client, frontend, PORT) == AT_ONCE
    assert errors(other, web) == [None] * 4
    assert "policy_deny_response" in scene.cilia("policy", "explain", client.name, other.name, "80")
    assert "policy_deny_response" not in scene.cilia("policy", "explain", other.name, web.name, "80")


def test_host_fails_at_once_only_if_its_egress_is_denied(scene):
    servers = scene.world, scene.peer, scene.pod("node1", "web")
    for server in servers:
        listen(server, CLOSED)
    scene.apply(DENY_ALL)
    assert [errors(scene.node, server) for server in servers] == [AT_ONCE] * 3
    assert errors(scene.world, scene.node) == [None] * 4


def test_connectivity_test_passes_with_deny_responses_and_the_firewall_on(scene):
    scene.cilia("connectivity", "test")
