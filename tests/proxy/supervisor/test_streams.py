"""Once a change is acknowledged, the streams that it forbids have ended, and the others go on."""

import signal
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection

from cilia.contracts.layer7 import HeaderMatch, Layer7, Layer7Rule, SecretRef, Unmatched
from cilia.model.http.files import Listener
from cilia.runtime.net.netns import inside
from laboratory.wait import block_until
from tests.proxy.resources.certificates import CA, Authority, context, handshake, serving
from tests.proxy.resources.peers import accept, read_until, request
from tests.proxy.resources.rig import allow
from tests.proxy.supervisor.node import FIRST, SECOND, get

PORT = 81
UPGRADE = [("Connection", "Upgrade"), ("Upgrade", "websocket")]


def rules(*listed, unmatched=Unmatched.DENY, number=FIRST):
    return Listener(id=number, egress=True, subject=300, policy=Layer7(listed, unmatched))


class Streams(ExitStack):
    """Opens streams. Each is a pair of its sending and its receiving socket."""

    def __init__(self, node):
        super().__init__()
        self._node = node
        with inside(node.server_netns):
            listening = socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
        self._listening = self.enter_context(listening)
        listening.settimeout(20)

    def _open(self, head, version=4):
        client = self._node.connect(FIRST, version, PORT).sock
        client.sendall(head)
        server = self.enter_context(accept(self._listening))
        return client, server, read_until(server)

    def download(self, path="/", answer=b"200 OK", version=4, **fields):
        client, server, _ = self._open(request(path, **fields), version)
        server.sendall(b"HTTP/1.1 %s\r\n\r\n" % answer)
        assert read_until(client)[9:12] == answer[:3]
        return server, client

    def websocket(self, path):
        return self.download(path, b"101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket", 6, headers=UPGRADE)

    def upload(self, path):
        return self._open(request(path, method="PUT", headers=[("Content-Length", 1 << 30)]))[:2]

    def grpc(self, path):
        session, peer = H2Connection(), H2Connection(H2Configuration(client_side=False))
        session.initiate_connection()
        session.send_headers(1, [(":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", path)])
        client, server, preface = self._open(session.data_to_send())
        peer.initiate_connection()
        peer.receive_data(preface)
        while not peer.open_inbound_streams:
            peer.receive_data(server.recv(1000))
        peer.send_headers(1, [(":status", "200"), ("content-type", "application/grpc")])
        server.sendall(peer.data_to_send() + bytes.fromhex("001000 00 00 00000001"))  # a long DATA frame starts
        return server, client

    def tls(self, name, secret=None):
        """Pass TLS through, or have it terminated if the client has a certificate."""
        with ThreadPoolExecutor() as pool:
            client = pool.submit(handshake, self._node.connect(FIRST, 4, PORT).sock, name, secret)
            server = accept(self._listening)
            server = server if secret else serving(name).wrap_socket(server, server_side=True)
            return self.enter_context(server), self.enter_context(client.result())


@pytest.fixture
def streams(node):
    with Streams(node) as made:
        yield made


def flowing(*streams, size=1):
    def flows(sender, receiver):
        with suppress(ConnectionError, ssl.SSLError):
            sender.sendall(b"~" * size)
            return read_until(receiver, b"~" * size).endswith(b"~")
        return False

    return [flows(*each) for each in streams]


def test_removing_allowed_http_path_closes_only_streams_on_that_path(node, streams):
    node.write(rules(allow(path="/[ab]")), workers=2)
    node.serve(rules(allow(path="/[ab]")))
    opened = [start(path) for start in (streams.download, streams.websocket, streams.upload) for path in ("/a", "/b")]
    idle = node.connect()
    assert get(idle, "/b") == 200
    node.apply(rules(allow(path="/[abc]")))
    assert all(flowing(*opened))
    node.apply(rules(allow(path="/a")))
    assert flowing(*opened) == [True, False] * 3
    assert (get(idle, "/a"), node.status().problems) == (200, ())


def test_adding_first_http_path_rule_closes_streams_that_could_bypass_it(node, streams):
    node.serve(rules(allow()))
    opened = [streams.download(each) for each in ("/a/b//c", "/a/../b", "/a/..%2Fb", "/a/%2e%2e;/b")]
    offer = [("Connection", "Upgrade"), ("Upgrade", "tcp")]
    opened.append(streams.download("/a/", b"101 OK\r\nConnection: Upgrade\r\nUpgrade: tcp", headers=offer))
    node.apply(rules(allow(path="/a/.*")))
    assert flowing(*opened) == [True, False, False, False, False]


@pytest.mark.parametrize("path", ["/a", "/b"])
def test_rule_change_closes_only_http2_streams_that_it_forbids(node, streams, path):
    node.serve(rules(allow()))
    stream = streams.grpc(path)
    node.apply(rules(allow(path="/a")))
    assert flowing(stream, size=4096) == [path == "/a"]


def test_changing_any_http_rule_field_closes_streams_no_longer_allowed(node, streams):
    kept, key = allow(headers=(HeaderMatch("Kept", "1"),)), HeaderMatch("Key", secret=SecretRef("ns", "key"))
    listed = [allow(method="POST"), allow(host="b.test"), allow(headers=(HeaderMatch("A"),)), allow(headers=(key,))]
    node.secrets = {"ns/key": {"value": b"old"}}
    node.serve(rules(kept, *listed, unmatched=Unmatched.AUDIT))
    fields = [{}, {"method": "POST"}, {"host": "b.test"}, {"headers": [("A", "1")]}]
    opened = [streams.download(**each) for each in (*fields, {"headers": [("Key", "old")]}, {"headers": [("Kept", 1)]})]
    for step in range(4):
        node.apply(rules(kept, *listed[step:]))
        assert flowing(*opened) == [index > step for index in range(6)]
    node.secrets = {"ns/key": {"value": b"new"}}
    node.apply(rules(kept, listed[-1]))
    renewed = streams.download(headers=[("Key", "new")])
    assert flowing(*opened[-2:], renewed) == [False, True, True]
    node.secrets = {}
    node.apply(rules(allow(headers=(HeaderMatch("Kept"),)), listed[-1]))
    assert flowing(opened[-1], renewed) == [True, False]
    node.apply(rules(kept, number=SECOND))
    assert flowing(opened[-1]) == [False]


def test_disabling_audit_closes_tls_connection_unless_sni_is_allowed(node, streams):
    rule = Layer7Rule(server_names=("a.test",))
    node.serve(rules(rule, unmatched=Unmatched.AUDIT))
    opened = streams.tls("a.test"), streams.tls("b.test")
    node.apply(rules(rule))
    assert flowing(*opened) == [True, False]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_tls_connection_survives_certificate_renewal_but_not_ca_removal(node, streams, is_deleted):
    listener, other = rules(Layer7Rule(terminating=context("own", trusted_ca="ca.crt"))), Authority().trust
    node.secrets = {"ns/own": CA.issue("old") | CA.trust}
    node.serve(listener)
    stream = streams.tls("a.test", CA.issue("client"))
    node.secrets = {"ns/own": CA.issue("new") | {"ca.crt": other["ca.crt"] + CA.trust["ca.crt"]}}
    node.apply(listener)
    assert flowing(stream) == [True]
    node.secrets = {} if is_deleted else {"ns/own": CA.issue("new") | other}
    node.apply(listener)
    assert flowing(stream) == [False]


def test_draining_envoy_closes_stream_forbidden_while_supervisor_was_down(node, streams):
    node.serve(rules(allow()))
    opened, idle = (streams.websocket("/a"), streams.websocket("/b")), node.connect()
    node.apply(rules(allow()), workers=2)
    block_until(lambda: get(idle, "/") and not idle.sock)  # the drain has begun
    node.supervisor.send_signal(signal.SIGKILL)
    node.supervisor.wait()
    node.serve(rules(allow(path="/a")))
    assert flowing(*opened) == [True, False]
