"""Published ports forward TCP and UDP, and close with their container."""

import asyncio
import os
import socket
from contextlib import closing

import pytest

from cilia.kernel.reach.echo import UdpEcho
from cilia.runtime.errors import BadInput
from laboratory.programs.servers import free_port
from services.docker import proxy
from services.docker.desired import Port
from services.docker.host import Host

HERE = "127.0.0.1"


@pytest.fixture
async def host():
    made = Host(unfiltered_ports=True)
    yield made
    for key in made.containers:
        made.withdraw(key)


async def expose(host, key, *ports):
    await host.expose(key, ports, address=HERE, node_address=HERE)


@pytest.mark.parametrize(("bound", "dialled"), [("", HERE), ("", "::1"), (HERE, HERE)])
async def test_published_container_port_delivers_response_after_client_half_close(host, bound, dialled):
    async def reverse(reader, writer):
        with closing(writer):
            writer.write((await reader.read())[::-1])

    port, data = free_port(), os.urandom(3_000_000)
    async with await asyncio.start_server(reverse, HERE, 0) as server:
        await expose(host, "web", Port("tcp", bound, port, server.sockets[0].getsockname()[1]))
        reader, writer = await asyncio.open_connection(dialled, port)
        with closing(writer):
            writer.write(data)
            writer.write_eof()
            assert await reader.read() == data[::-1]


@pytest.mark.parametrize(("bound", "dialled"), [("", "127.0.0.2"), ("", "::1"), ("0.0.0.0", "127.0.0.2")])
async def test_published_udp_port_replies_from_contacted_ip_even_over_client_limit(host, monkeypatch, bound, dialled):
    monkeypatch.setattr(proxy, "MAX_UDP_CLIENTS", 2)
    kind, port = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, free_port()
    with socket.socket(type=kind) as server:
        server.bind((HERE, 0))
        with closing(UdpEcho(server)):
            await expose(host, "dns", Port("udp", bound, port, server.getsockname()[1]))
            for number in range(5):
                with socket.socket(socket.AF_INET6 if ":" in dialled else socket.AF_INET, kind) as client:
                    client.connect((dialled, port))
                    client.send(b"%d" % number)
                    assert await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 9), 30) == b"%d" % number


async def test_published_port_stays_in_use_until_container_is_removed(host):
    port = Port("tcp", HERE, free_port(), 80)
    await expose(host, "old", port)
    await expose(host, "old", port)
    with pytest.raises(BadInput, match=f"{port}: Address already in use"):
        await expose(host, "new", port)
    host.withdraw("old")
    await expose(host, "new", port)
    assert host.containers == {"new"}


@pytest.mark.parametrize("bound", ["", "0.0.0.0", "::"])
async def test_publishing_container_port_is_refused_if_it_would_bypass_ingress_policy(bound):
    with pytest.raises(BadInput, match="would bypass ingress policy"):
        await expose(Host(), "web", Port("tcp", bound, free_port(), 80))


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
@pytest.mark.parametrize("is_range", [False, True])
async def test_chosen_host_port_is_the_same_after_a_restart_of_the_docker_driver(tmp_path, protocol, is_range):
    first, found = free_port(), []
    port = Port(protocol, HERE, first, 80, first + 20) if is_range else Port(protocol, HERE, 0, 80)
    for order in ("ab", "ba"):
        host = Host(ports_file=tmp_path / "cilia.ports")
        for key in order:
            await expose(host, key, port)
        found.append({each.container: each.port for each in host.published({})})
        for key in order:
            host.withdraw(key)
    assert found[0] == found[1]
    assert 0 != found[0]["a"] != found[0]["b"]


async def test_published_port_moves_to_the_remaining_endpoint_of_its_container(host):
    async def expose_link(key):
        await host.expose(key, [Port("tcp", HERE, 0, 80)], address=HERE, node_address=HERE, container_id="web")
        return list(host.published({}))

    (published,) = await expose_link("front")
    assert await expose_link("back") == [published]
    host.withdraw("front")
    assert await expose_link("back") == [published]
