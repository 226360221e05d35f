"""Envoy's use of memory and connections is bounded, and the largest user is the one to suffer."""

import os
import signal
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import pytest
from h2.connection import H2Connection
from h2.events import StreamReset

from cilia.abi import maps
from cilia.abi.structs import ProxyUser
from cilia.kernel.datapath.maps import Map
from cilia.model.http.files import ACCESS_LOG
from cilia.runtime.net.readiness import readable
from laboratory.wait import block_until
from services.agent.core.flows.http.connections import exceeded_limit
from services.agent.core.flows.http.requests import group_lines
from services.proxy.move_table import pack_address
from tests.proxy.resources.peers import ask
from tests.proxy.supervisor.node import CLIENT, FIRST, get, listener
from tests.proxy.supervisor.test_streams import PORT, streams

__all__ = ["streams"]
pytestmark = pytest.mark.usefixtures("agent_maps")


def limited(node):
    with Map.open_pinned(node.pins, maps.PROXY_LIMITS) as table:
        return list(table.keys())


def has_unread_data(pid):
    """Return True if a TCP socket in the process's network namespace has a receive queue."""
    tables = (Path(f"/proc/{pid}/net", name).read_text().splitlines()[1:] for name in ("tcp", "tcp6"))
    return any(int(line.split()[4].partition(":")[2], 16) for table in tables for line in table)


def test_l7_proxy_blocks_new_connections_while_client_is_over_quota(node):
    node.write(max_connections=100)
    node.serve(listener("/a", egress=False))
    many, few = [node.connect() for _ in range(60)], node.connect(FIRST, 6)
    assert node.wait_for_problem(f"new connections from {CLIENT[4]} are dropped").usage.limited == 1
    assert limited(node) == [ProxyUser(pack_address((ip_address(CLIENT[4]), 0)), False)]
    for each in many[20:]:
        each.close()
    block_until(lambda: not limited(node))
    few.close()


def test_envoy_at_connection_limit_still_accepts_config_updates(node):
    node.write(max_connections=100)
    node.serve(listener("/a"))
    first, *_, last = [node.connect() for _ in range(110)]
    with pytest.raises(ConnectionError):
        get(last, "/a")
    node.apply(listener("/b"))
    assert get(first, "/b") == 200


def test_envoy_out_of_memory_closes_connections_with_unfinished_requests(node):
    node.write(max_memory_mib=64)
    node.serve(listener("/a"))
    bystander, latecomer, envoys = node.connect(FIRST, 6), node.connect(FIRST, 6), node.envoys()
    assert get(bystander, "/a") == 200
    assert ask(node.connect().sock, "/a", headers=[("Large", "a" * 135_000)]) == 431

    def is_full_after_more_requests():
        # A full Envoy closes the connections that it is reading, so one burst can empty the heap.
        for _ in range(20):
            with suppress(ConnectionError):
                node.connect().sock.sendall(b"GET /a HTTP/1.1\r\nLarge: " + b"a" * 120_000)
        block_until(lambda: not has_unread_data(envoys[0]))
        return get(latecomer, "/a") != 200

    node.supervisor.send_signal(signal.SIGSTOP)
    block_until(is_full_after_more_requests)
    with open(os.open(node.directory / ACCESS_LOG, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as pipe:
        log = bytearray()

        def refusals():
            log.extend(pipe.read() or b"")
            groups, _ = group_lines(bytes(log[: log.rfind(b"\n") + 1]))
            return {(str(each.head.connection.client), exceeded_limit(each.head)) for each in groups}

        block_until(lambda: (CLIENT[6], "Envoy was out of memory") in refusals())
    node.supervisor.send_signal(signal.SIGCONT)
    node.wait_for_problem(
        f"(proxy.max_memory_mib = 64), and resets its largest users; new connections from {CLIENT[4]}"
    )
    block_until(lambda: 0 < node.status().usage.heap_bytes < 0.85 * (64 << 20))
    assert (get(bystander, "/a"), node.envoys()) == (200, envoys)


@pytest.mark.usefixtures("streams")  # a server that reads nothing
def test_http2_streams_that_fill_envoy_memory_are_reset(node):
    node.write(max_memory_mib=64)
    node.serve(listener("/a"))
    bystander, sessions = node.connect(FIRST, 6), {node.connect(port=PORT).sock: H2Connection() for _ in range(2)}
    for client, session in sessions.items():
        session.initiate_connection()
        client.sendall(session.data_to_send())
        while session.outbound_flow_control_window < 1 << 20:
            session.receive_data(client.recv(4096))
        for stream in range(1, 170, 2):
            session.send_headers(
                stream, [(":method", "PUT"), (":scheme", "http"), (":authority", "a"), (":path", "/a")]
            )
            for _ in range(16):
                session.send_data(stream, bytes(16384))
            client.sendall(session.data_to_send())

    def resets():
        ready = readable(list(sessions))
        return any(
            isinstance(event, StreamReset) for each in ready for event in sessions[each].receive_data(each.recv(4096))
        )

    block_until(resets)
    node.wait_for_problem("short of memory")
    assert get(bystander, "/a") == 200
