"""Tests reading the host's connections from the kernel."""

import socket

import pytest

from services.agent.features.host_firewall import connections
from services.agent.features.host_firewall.connections import LOGIN_SEGMENTS, read_clients


def test_connection_counts_as_a_login_only_after_enough_data(monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        ports = [listener.getsockname()[1]]
        assert read_clients(ports, set()) == []
        monkeypatch.setattr(connections, "_is_loopback", lambda _: False)
        for segments, expected in ((LOGIN_SEGMENTS // 2, False), (LOGIN_SEGMENTS, True)):
            for _ in range(segments):
                client.send(b"x")
                server.recv(1)
            ((found, has_logged_in),) = read_clients(ports, set())
            assert ((found.remote_address, found.remote_port), has_logged_in) == (client.getsockname(), expected)
