"""Forwarding, limits, and the resolver's sockets."""

import asyncio
import socket

import dns.exception
import dns.message
import dns.rrset
import pytest
from dns.rcode import FORMERR, NOERROR, REFUSED, SERVFAIL

from cilia.kernel.socket_store import store_sockets
from cilia.model.dns.zone import ResolverSettings
from cilia.runtime.errors import Failure
from laboratory.wait import wait_until
from services.dns.names import server, upstream
from tests.unit.dns.names.conftest import ADDRESS, CLIENT

WEB = "web.shop.svc.cluster.local"


class Upstream(asyncio.DatagramProtocol):
    """Sends two answers that do not match before the real one. With the code None it is silent."""

    def __init__(self, rcode):
        self.rcode, self.queries = rcode, 0

    def respond(self, query, address="192.0.2.1"):
        answer = dns.message.make_response(query)
        answer.set_rcode(self.rcode)
        answer.answer.append(dns.rrset.from_text(query.question[0].name, 60, "IN", "A", address))
        return answer

    def datagram_received(self, data, peer):
        self.queries += 1
        if self.rcode is not None:
            query = dns.message.from_wire(data)
            for name, number in ((query.question[0].name, query.id ^ 1), ("other.test", query.id)):
                self.udp.sendto(self.respond(dns.message.make_query(name, "A", id=number), "192.0.2.9").to_wire(), peer)
            self.udp.sendto(self.respond(query).to_wire(), peer)

    async def connected(self, reader, writer):
        query = dns.message.from_wire(await upstream.read_framed(reader))
        writer.write(self.respond(query).to_wire(prepend_length=True))
        writer.close()


@pytest.fixture
async def use_upstreams(rig):
    started = []

    async def use(*rcodes):
        for each in map(Upstream, rcodes):
            each.tcp = await asyncio.start_server(each.connected, "127.77.1.1", 0)
            each.at = each.tcp.sockets[0].getsockname()
            each.udp, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda each=each: each, each.at)
            started.append(each)
        await rig.restart(upstreams=tuple(each.at for each in started))
        return started

    yield use
    for each in started:
        each.tcp.close()
        each.udp.close()


@pytest.mark.parametrize("over", ["udp", "tcp"])
async def test_external_dns_queries_are_forwarded_to_first_working_upstream(rig, use_upstreams, over):
    assert (await rig.ask("api.test", over=over)).rcode() == REFUSED
    await use_upstreams(SERVFAIL, NOERROR)
    answer = await rig.ask("api.test", over=over)
    assert (answer.rcode(), str(answer.answer[0])) == (NOERROR, "api.test. 60 IN A 192.0.2.1")


async def test_unresponsive_upstream_dns_server_delays_only_first_lookup(rig, use_upstreams):
    silent, _ = await use_upstreams(None, NOERROR)
    for _ in range(3):
        assert await rig.values("api.test") == ["192.0.2.1"]
    assert silent.queries == 1


async def test_dns_lookup_fails_if_no_upstream_server_responds(rig, use_upstreams, monkeypatch):
    monkeypatch.setattr(upstream, "LAST_SERVER_SECONDS", 0.01)
    await use_upstreams(None)
    assert (await rig.ask("api.test")).rcode() == SERVFAIL


async def test_silent_upstream_dns_server_is_reported_until_it_responds(rig, use_upstreams, monkeypatch):
    monkeypatch.setattr(upstream, "LAST_SERVER_SECONDS", 0.05)
    monkeypatch.setattr(upstream, "PROBE_SECONDS", 0.01)
    (only,) = await use_upstreams(None)
    await rig.ask("api.test")
    await wait_until(lambda: "no upstream DNS server responds (127.77.1.1 port" in rig.role.warning())
    only.rcode = REFUSED
    await wait_until(lambda: not rig.role.warning())


async def test_dns_forwarding_limit_of_one_client_does_not_affect_other_clients(rig, use_upstreams, monkeypatch):
    monkeypatch.setattr(server, "MAX_CLIENT_FORWARDS", 1)
    monkeypatch.setattr(upstream, "LAST_SERVER_SECONDS", 60)
    (slow,) = await use_upstreams(None)
    waiting = asyncio.create_task(rig.ask("api.test"))
    await wait_until(lambda: slow.queries)
    slow.rcode = NOERROR
    assert (await rig.ask("api.test")).rcode() == SERVFAIL
    assert await rig.values(WEB)
    assert await rig.values("api.test", source="127.77.0.3")
    waiting.cancel()


async def test_dns_resolver_forwards_no_queries_from_node_or_external_clients(rig, use_upstreams):
    (only,) = await use_upstreams(NOERROR)
    assert await rig.values(WEB, source=ADDRESS)
    assert (await rig.ask("api.test", source=ADDRESS)).rcode() == REFUSED
    for name in (WEB, "api.test"):
        with pytest.raises(dns.exception.Timeout):
            await rig.ask(name, source="127.77.2.1", seconds=0.1)
        with pytest.raises((EOFError, ConnectionError)):
            await rig.ask(name, source="127.77.2.1", over="tcp")
    assert not only.queries


def test_dns_upstreams_follow_resolv_conf_excluding_own_address(tmp_path, monkeypatch):
    monkeypatch.setattr(upstream, "REREAD_SECONDS", 0)
    file = tmp_path / "resolv.conf"
    found = upstream.Upstreams(ResolverSettings(addresses=(ADDRESS,), domain="x", clients=(), resolv_conf=str(file)))
    assert found.servers() == []
    for text, address in (
        (f"nameserver {ADDRESS}\n#nameserver 192.0.2.1\nnameserver x\nnameserver\t127.0.0.53 # stub\r\n", "127.0.0.53"),
        ("", "127.0.0.53"),
        ("nameserver fe80::1%eth0", "fe80::1%eth0"),
    ):
        file.write_text(text)
        assert found.servers() == [(address, 53)]


async def test_dns_resolver_answers_pipelined_tcp_queries_with_formerr_if_malformed(rig):
    wire = dns.message.make_query(WEB, "A").to_wire()
    reader, writer = await asyncio.open_connection(ADDRESS, rig.port, local_addr=(CLIENT, 0))
    sizes = range(12, len(wire) + 1)
    writer.write(b"".join(size.to_bytes(2) + wire[:size] for size in sizes))
    writer.write_eof()
    rcodes = [dns.message.from_wire(await upstream.read_framed(reader)).rcode() for _ in sizes]
    writer.close()
    assert rcodes == [FORMERR] * (len(sizes) - 1) + [NOERROR]


async def test_dns_queries_stay_queued_in_sockets_while_resolver_is_down(rig):
    for _ in range(2):  # the second store stands for a restarted agent
        store = asyncio.create_task(store_sockets(rig.directory))
        await asyncio.sleep(0)
        await asyncio.to_thread(rig.role.prepare)
        await rig.stop()
        waiting = asyncio.gather(rig.values(WEB), rig.values(WEB, over="tcp"))
        await asyncio.sleep(0.05)
        await rig.start()
        assert await waiting == [["10.96.0.1"]] * 2
        store.cancel()
        await asyncio.wait([store])


async def test_dns_resolver_still_serves_udp_when_its_tcp_port_is_in_use(rig):
    await rig.stop()
    with socket.create_server((ADDRESS, rig.port)):
        await rig.start()
        assert await rig.values(WEB)
        with pytest.raises(Failure, match=rf"TCP port {rig.port} .* set names\.port"):
            rig.role.prepare()
    assert rig.role.prepare()
