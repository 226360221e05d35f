"""Tests that no client gets another client's connection to the server, among thousands.

The preloaded library infers from the order of Envoy's system calls to which client a connection
belongs. These clients therefore do what makes Envoy connect at unusual moments.
"""

import asyncio
import signal
import socket
from collections import defaultdict
from contextlib import closing, suppress

import pytest

from cilia.runtime.net.netns import inside
from tests.proxy.resources.peers import request
from tests.proxy.resources.rig import allow, each_tested_envoy  # noqa: F401

WAVES, CLIENTS_PER_WAVE = 20, 150
SOURCES = ("10.0.1.10", "10.0.1.11", "10.0.1.12")
"""Clients at the first address never pipeline. At the others, one in seven does."""
LAST = "last"
"""A path after whose response the server closes the connection, without saying so."""


class Server:
    """Records the connections on which each client's requests arrive."""

    def __init__(self):
        self.clients = defaultdict(set)
        """Connection -> its clients, each as its source address and number."""
        self.open = set()

    async def serve(self, reader, writer):
        tcp = writer.get_extra_info("socket")
        self.open.add(writer)
        with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError):
            path = ""
            while path != LAST:
                _, number, path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode().split("/")
                self.clients[writer].add((writer.get_extra_info("peername")[0].removeprefix("::ffff:"), int(number)))
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, path == LAST)  # one segment with the FIN
                writer.write(b"HTTP/1.1 200 OK\r\nClient: %s\r\nContent-Length: 0\r\n\r\n" % number.encode())
            writer.write_eof()
        self.open.remove(writer)


def source_of(number):
    return SOURCES[number % len(SOURCES)]


def is_pipelining(number):
    return source_of(number) != SOURCES[0] and number % 7 == 0


def first_bytes(number):
    """Envoy takes the requests of a long pipeline from its buffer, without reading the socket."""
    if not is_pipelining(number):
        return request(f"/{number}/")
    return request(f"/{number}/{LAST}", headers=[("Padding", "x" * 4000)]) * 16


async def converse(number, tcp):
    reader, writer = await asyncio.open_connection(sock=tcp)
    with closing(writer):
        for turn in range(8):
            if turn and not is_pipelining(number):
                writer.write(request(f"/{number}/"))
            try:
                response = await reader.readuntil(b"\r\n\r\n")
            except (ConnectionError, asyncio.IncompleteReadError):
                if turn and is_pipelining(number):  # the server's close has reached it
                    return
                raise
            assert b"\r\nClient: %d\r\n" % number in response


def start_wave(rig, address, port, numbers):
    """Let all clients be the first to reach a server, so that Envoy moves them between pools."""
    rig.run(rig.server, "ip", "address", "add", f"{address}/24", "dev", "eth2")
    with inside(rig.client):
        clients = {each: socket.create_connection((address, port), 20, (source_of(each), 0)) for each in numbers}
    rig.envoy.send_signal(signal.SIGSTOP)
    try:
        for number, tcp in clients.items():
            tcp.sendall(first_bytes(number))
    finally:
        rig.envoy.send_signal(signal.SIGCONT)
    return clients


@pytest.mark.usefixtures("many_files")
async def test_no_client_among_thousands_gets_the_server_connection_of_another(rig, port):
    rig.apply(port, allow())
    for source in SOURCES:
        rig.run(rig.client, "ip", "address", "add", f"{source}/24", "dev", "eth1")
    server, numbers = Server(), range(WAVES * CLIENTS_PER_WAVE)
    with closing(await asyncio.start_server(server.serve, sock=rig.listen(port), backlog=4096)):
        async with asyncio.timeout(200):
            for wave in range(WAVES):
                clients = start_wave(
                    rig, f"10.0.2.{10 + wave}", port, numbers[wave * CLIENTS_PER_WAVE :][:CLIENTS_PER_WAVE]
                )
                failures = await asyncio.gather(*map(converse, clients, clients.values()), return_exceptions=True)
                assert [each for each in server.clients.values() if len(each) > 1] == []
                assert list(filter(None, failures)) == []
        async with asyncio.timeout(20):  # each connection ends with its own client
            while server.open:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    found = [client for (client,) in server.clients.values()]
    assert set(found) == {(source_of(each), each) for each in numbers}
    # Where no pipelining client shares the address, each client has had a single connection.
    assert sum(source == SOURCES[0] for source, _ in found) == len(numbers) // len(SOURCES)
