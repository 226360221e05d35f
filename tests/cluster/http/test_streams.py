"""Once a change is enforced, no byte of a stream that it forbids reaches the client."""

import socket
from contextlib import ExitStack, contextmanager

import pytest

from cilia.kernel.reach.sockets import listen
from laboratory.wait import block_until
from tests.cluster.http.web import PORT, SECONDS, connect, policy, status
from tests.proxy.resources.peers import accept, read_until, request
from tests.proxy.supervisor.test_streams import flowing

pytestmark = pytest.mark.cluster
both_directions = pytest.mark.parametrize("direction", ["ingress", "egress"])


@pytest.fixture(params=["node1", "node2"])
def server(cluster, request):
    return cluster.pod(request.param, "shop", "web", {"app": "web"})


@pytest.fixture
def start(client, server):
    with event_streams(client, server) as function:
        yield function


@contextmanager
def event_streams(client, server):
    """Yield a function that opens an event stream for each IP version."""

    def start_one(address, port, path):
        receiver = stack.enter_context(connect(client, address, port)).sock
        receiver.sendall(request(path, headers=[("Key", "old")]))
        sender = stack.enter_context(accept(listening))
        read_until(sender)
        sender.sendall(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
        assert read_until(receiver).startswith(b"HTTP/1.1 200")
        return sender, receiver

    with listen(server, PORT, socket.SOCK_STREAM) as listening, ExitStack() as stack:
        listening.settimeout(SECONDS)
        yield lambda path, addresses=server.addresses, port=PORT: [start_one(each, port, path) for each in addresses]


@both_directions
def test_only_http_streams_that_lose_their_allow_rule_are_closed(policies, start, direction):
    policies.apply(policy(direction, {"path": "/a"}, {"path": "/b"}))
    kept, removed = start("/a"), start("/b")
    policies.apply(policy(direction, name="wider"))
    lifted = start("/c")
    assert all(flowing(*kept, *removed, *lifted))
    policies.apply(policy(direction, name="wider", port=1))
    assert (all(flowing(*kept, *removed)), any(flowing(*lifted))) == (True, False)
    policies.apply(policy(direction, {"path": "/a"}))
    assert (all(flowing(*kept)), any(flowing(*removed))) == (True, False)


@both_directions
def test_server_data_is_blocked_when_connection_needs_different_envoy_listener(policies, start, direction):
    plain = start("/b")
    policies.apply(policy(direction, {"path": "/a"}))
    assert not any(flowing(*plain))
    proxied = start("/a")
    policies.apply(policy(direction, {"path": "/b"}, peers={}))
    assert not any(flowing(*proxied))


def test_http_stream_ends_when_policy_denies_its_server(policies, start):
    policies.apply(policy("egress", {}))
    streams = start("/a")
    policies.apply(policy("egress", name="deny").replace('"egress": [', '"egressDeny": ['))
    for sender, receiver in streams:
        sender.sendall(b"~")
        receiver.sendall(b"\r\n")  # the reset answers a segment of the client
        assert read_until(receiver, b"~") == b""


def test_http_stream_ends_when_server_label_change_selects_different_rules(policies, client, server, start):
    others = {"toEndpoints": [{"matchLabels": {"app": "other"}}]}
    policies.apply(policy("egress", {}) + policy("egress", {"path": "/b"}, peers=others, name="others"))
    streams = start("/a")
    run = policies.cilia("endpoint", "label", "shop/web", "app=other", "--overwrite")
    assert run.returncode == 0, run.stderr
    block_until(lambda: {status(client, each, "/a", seconds=0.3) for each in server.addresses} == {403})
    assert not any(flowing(*streams))


def test_http_stream_is_closed_before_policy_secret_change_is_acknowledged(policies, start):
    def secret(*arguments):
        run = policies.cilia("secret", *arguments, "--wait")
        assert run.returncode == 0, run.stderr

    secret("create", "generic", "shop/key", "--from-literal", "value=old")
    try:
        policies.apply(
            policy("ingress", {"path": "/a"}, {"headerMatches": [{"name": "Key", "secret": {"name": "key"}}]})
        )
        kept, removed = start("/a"), start("/b")
        secret("create", "generic", "shop/key", "--from-literal", "value=new", "--replace")
        assert (any(flowing(*removed)), all(flowing(*kept))) == (False, True)
    finally:
        secret("delete", "shop/key")
