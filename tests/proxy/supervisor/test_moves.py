"""An open connection gets exactly the rules of the listener that the data plane asks for."""

import os
import signal
import socket
import time
from ipaddress import ip_address
from unittest.mock import Mock

import pytest

from cilia.abi import maps
from cilia.abi.enums import MoveState
from cilia.abi.structs import Move
from cilia.contracts.layer7 import Layer7Rule
from cilia.kernel.datapath.maps import Map
from laboratory.wait import block_until
from services.proxy.move_table import describe_ends, move_key
from services.proxy.process import EnvoyProcess
from tests.proxy.resources.certificates import CA, context, handshake
from tests.proxy.resources.peers import ask
from tests.proxy.resources.rig import allow
from tests.proxy.supervisor.node import FIRST, get
from tests.proxy.supervisor.test_streams import flowing, rules, streams

__all__ = ["streams"]
pytestmark = pytest.mark.usefixtures("agent_maps")
OTHER = FIRST + 0x100


def key_of(client):
    return move_key(FIRST, *((ip_address(each[0]), each[1]) for each in (client.getpeername(), client.getsockname())))


def move(node, listener, *clients, state=MoveState.PENDING):
    """Ask as the data plane does, and return which moves were confirmed."""
    keys = list(map(key_of, clients))
    with Map.open_pinned(node.pins, maps.PROXY_MOVES) as table:
        table.update_many((key, Move(time.monotonic_ns(), listener, state)) for key in keys)
        node.wake()
        block_until(lambda: all(each.state != state for _, each in table.items()))
        return [(found := table.lookup(key)) and found.state == MoveState.CONFIRMED for key in keys]


@pytest.mark.parametrize("version", [4, 6])
def test_only_connection_moved_to_another_envoy_listener_gets_its_rules(node, version):
    home = rules(allow(path="/a"))
    node.serve(home, rules(allow(path="/a"), allow(path="/b"), number=OTHER))
    moved, other = node.connect(FIRST, version), node.connect(FIRST, version)
    assert move(node, OTHER, moved.sock) == [True]
    assert [get(each, path) for each in (moved, other) for path in ("/a", "/b")] == [200, 200, 200, 403]
    forged = "-".join(describe_ends(key_of(moved.sock)))
    assert ask(other.sock, "/b", headers=[("x-cilia-proxy-ends", forged)]) == 403
    node.supervisor.send_signal(signal.SIGKILL)
    node.supervisor.wait()
    listeners = rules(allow()), rules(allow(path="/c"), number=OTHER), rules(allow(), number=OTHER + 0x100)
    node.serve(*listeners)
    assert [get(each, path) for each in (moved, other) for path in ("/b", "/c")] == [403, 200, 200, 200]
    node.write(*listeners, retiring=tuple(each.id for each in listeners))
    assert node.status().idle == {OTHER + 0x100}
    assert (move(node, 0, moved.sock), get(moved, "/d")) == ([True], 200)
    assert move(node, 0, moved.sock, state=MoveState.OBSOLETE) == [None]
    with pytest.raises(ConnectionError):
        get(moved, "/a")


def test_streams_moved_to_another_envoy_listener_close_only_if_it_denies_them(node, streams):
    node.serve(rules(allow()), target := rules(allow(path="/[ab]"), number=OTHER))
    opened = [streams.download(each) for each in ("/a", "/b", "/c")]
    assert move(node, OTHER, *(client for _, client in opened)) == [True, True, False]
    node.apply(home := rules(allow(path="/c")), target)
    assert flowing(*opened) == [True, True, False]
    node.apply(home, rules(allow(path="/a"), number=OTHER))
    assert flowing(*opened) == [True, False, False]
    assert move(node, OTHER + 0x100, opened[0][1]) == [False]


def test_passthrough_tls_connection_moves_only_to_envoy_listener_that_does_not_decrypt(node, streams):
    names, node.secrets = ("a.test", "b.test", "c.test"), {"ns/own": CA.issue("b.test")}
    wider = rules(Layer7Rule(server_names=(*names, "d.test")), number=OTHER)
    decrypting = Layer7Rule(server_names=names[:2]), Layer7Rule(server_names=("b.test",), terminating=context("own"))
    node.serve(rules(Layer7Rule(server_names=names)), wider, rules(*decrypting, number=OTHER + 0x100))
    silent, opened = node.connect().sock, list(map(streams.tls, names))
    clients = [*(client for _, client in opened), silent]
    assert all(move(node, OTHER, *clients) + flowing(*opened))
    assert move(node, OTHER + 0x100, *clients) == [True, False, False, False]
    block_until(lambda: flowing(*opened) == [True, False, False])  # the resets follow the map's update


def test_terminated_tls_connection_changes_envoy_listener_unless_mtls_is_required(node):
    def decrypting(*names, **fields):
        return Layer7Rule(http=allow().http, server_names=names, terminating=context("own", **fields))

    node.secrets, rule = {"ns/own": CA.issue("a.test") | CA.trust}, decrypting("a.test")
    verifying = rules(rule, decrypting("a.test", trusted_ca="ca.crt"), number=OTHER + 0x100)
    node.serve(rules(rule), rules(decrypting("a.test", "b.test"), number=OTHER), verifying)
    with handshake(node.connect().sock, "a.test", None) as client:
        assert (ask(client), move(node, OTHER, client), ask(client)) == (200, [True], 200)
        assert move(node, verifying.id, client) == [False]


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_unsent_data_is_found_even_after_its_socket_was_closed(address):
    process = Mock(record=Mock(pid=os.getpid()))
    with (
        socket.create_server((address, 0), family=socket.AF_INET6 if ":" in address else socket.AF_INET) as listening,
        socket.create_connection((address, listening.getsockname()[1])) as client,
    ):
        ends = [move_key(0, *((ip_address(each[0]), each[1]) for each in (client.getpeername(), client.getsockname())))]

        def found():
            keys = (move_key(0, *each) for each in EnvoyProcess.connections_with_unsent_data(process))
            return [key for key in keys if key in ends]

        with listening.accept()[0] as server:
            assert found() == []
            server.send(bytes(1 << 26), socket.MSG_DONTWAIT)
        assert found() == ends
