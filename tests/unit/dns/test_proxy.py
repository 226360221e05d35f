"""The proxy for DNS over TCP on loopback, with a model of ``inspect_dns``."""

import asyncio
import socket
from collections import Counter

import dns.exception
import dns.message
import dns.rrset
import pytest

from cilia.abi.enums import DnsLimit, DnsOutcome
from cilia.abi.structs import DNS_REQUEST, DnsRequest
from cilia.model.dns.message import Rcode
from cilia.runtime.concurrency.cancellation import cancel_all
from laboratory.dns.streams import Streams, answer, frame, id_and_rcode, query
from services.dns.proxy import server, session, sockets

A, AAAA, DENIED = query("Api.test", "A", 1), query("Api.test", "AAAA", 3), query("denied.test", "A", 2)


class Site(Streams):
    """A proxy, its server's listener, and a program that denies only ``denied.test``."""

    def __init__(self):
        super().__init__()
        self.front, self.back = sockets.listen(4, 0), socket.create_server(("127.0.0.1", 0))
        self.front.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        self.learnt, self.requests, self.outcomes, self.forced = {}, [], Counter(), None
        self.task = asyncio.create_task(server.ProxyServer(self.inspect, Rcode.REFUSED).serve([self.front]))

    def inspect(self, data):
        self.requests.append(DnsRequest.unpack(data[: DNS_REQUEST.size]))
        outcome = self.forced or self.decide(self.requests[-1], data[DNS_REQUEST.size :])
        self.outcomes[outcome] += 1
        return outcome

    def decide(self, request, wire):
        if not request.client_port:
            return DnsOutcome.UNSOLICITED
        try:
            message = dns.message.from_wire(wire, one_rr_per_rrset=True)
        except dns.exception.DNSException:
            return DnsOutcome.MALFORMED
        if not request.is_answer:
            return DnsOutcome.DENIED if b"denied" in wire else DnsOutcome.QUERY
        addresses = {each[0].address: each.ttl for each in message.answer if each.rdtype in (1, 28)}
        aliases = len(message.answer) - len(addresses)
        if len(wire) > DnsLimit.BYTES or len(message.answer) > DnsLimit.RECORDS or aliases > DnsLimit.ALIASES:
            return DnsOutcome.TOO_LONG
        self.learnt |= addresses
        return DnsOutcome.ANSWER

    async def client(self, address="127.0.0.1"):
        opened = socket.socket()
        opened.bind((address, 0))
        return await self.connect(opened, "127.0.0.1", self.front.getsockname()[1])

    async def ask(self, asked=A):
        client = await self.client()
        client.send(asked)
        upstream = await self.accept(self.back)
        assert await upstream.receive() == asked
        return client, upstream


@pytest.fixture
async def site(monkeypatch):
    site = Site()
    port = site.back.getsockname()[1]
    monkeypatch.setattr(
        server, "connect_upstream", lambda flow: sockets.connect_upstream(flow._replace(server_port=port))
    )
    with site.front, site.back:
        yield site
        await site.aclose()
        await cancel_all(site.task, again_seconds=10)


async def test_dns_proxy_never_forwards_denied_query_between_two_allowed_ones(site):
    client = await site.client()
    client.send(A, DENIED, AAAA)
    upstream = await site.accept(site.back)
    assert [await upstream.receive(), await upstream.receive()] == [A, AAAA]
    assert id_and_rcode(await client.receive()) == (2, Rcode.REFUSED)
    for asked, address in ((AAAA, "2001:db8::1"), (A, "192.0.2.1")):
        upstream.send(answer(asked, address))
        assert await client.receive() == answer(asked, address)
        assert address in site.learnt


async def test_dns_proxy_forwards_no_part_of_incomplete_query(site):
    client, upstream = await site.ask()
    wire = frame(AAAA)
    for part in (wire[:1], wire[1:-1]):
        client.writer.write(part)
        with pytest.raises(TimeoutError):
            await upstream.receive(0.02)
    client.writer.write(wire[-1:])
    assert await upstream.receive() == AAAA


@pytest.mark.parametrize(("count", "aliases"), [(200, 0), (200, 3), (2000, 1), (1, 40)])
async def test_dns_proxy_delivers_long_response_unchanged_after_learning_ips_in_chunks(site, count, aliases):
    addresses = [f"2001:db8::{index + 1:x}" for index in range(count)]
    response = dns.message.from_wire(answer(AAAA, *addresses, aliases=aliases))
    response.answer.append(dns.rrset.from_text("unrelated.test.", 1, "IN", "A", "192.0.2.9"))
    client, upstream = await site.ask(AAAA)
    upstream.send(wire := response.to_wire(max_size=65535))
    assert await client.receive() == wire
    assert site.learnt == dict.fromkeys(addresses, 100 if aliases else 300)
    first, *later = site.requests[-site.outcomes[DnsOutcome.ANSWER] :]
    assert not first.is_continued
    assert all(part.is_continued and part.time_ns == first.time_ns for part in later)


@pytest.mark.parametrize("outcome", [DnsOutcome.NO_ROOM, DnsOutcome.MALFORMED, DnsOutcome.TOO_LONG])
async def test_dns_proxy_returns_servfail_if_it_cannot_record_resolved_ips(site, outcome):
    client, upstream = await site.ask()
    site.forced = outcome
    upstream.send(answer(A, "192.0.2.1"))
    assert id_and_rcode(await client.receive()) == (1, Rcode.SERVFAIL)


async def test_dns_proxy_drops_responses_without_pending_query(site):
    client, upstream = await site.ask()
    wrong = [query("other.test"), query("Api.test", "AAAA"), query("Api.test", "A", 9)]
    right = answer(query("aPI.test"), "192.0.2.1")
    upstream.send(*(answer(each, "192.0.2.9") for each in wrong), A, right, answer(A, "192.0.2.9"))
    upstream.writer.close()
    assert [await client.receive(), await client.receive()] == [right, b""]
    assert (list(site.learnt), site.outcomes[DnsOutcome.UNSOLICITED]) == (["192.0.2.1"], 5)


async def test_dns_proxy_delivers_error_response_without_question_section(site):
    client, upstream = await site.ask()
    upstream.send(error := b"\0\1\x80\1" + bytes(8))
    assert await client.receive() == error


async def test_dns_proxy_delivers_zone_transfer_without_learning_its_ips(site):
    client, upstream = await site.ask(asked := query("test", "AXFR"))
    client.writer.write_eof()
    later = dns.message.from_wire(first := answer(asked, "192.0.2.1"))
    later.question = []
    upstream.send(*(parts := [first, later.to_wire(), first]))
    assert [await client.receive() for _ in parts] == parts
    assert not site.learnt


async def test_dns_proxy_ends_zone_transfer_when_policy_denies_its_domain(site):
    client, upstream = await site.ask(asked := query("test", "AXFR"))
    upstream.send(part := answer(asked, "192.0.2.1"))
    assert await client.receive() == part
    site.forced = DnsOutcome.DENIED
    upstream.send(part)
    assert await client.receive() == b""


async def test_dns_proxy_delivers_response_after_client_half_close(site):
    client, upstream = await site.ask()
    client.writer.write_eof()
    assert await upstream.receive() == b""
    upstream.send(answer(A))
    assert [await client.receive(), await client.receive()] == [answer(A), b""]


async def test_dns_proxy_with_dead_upstream_closes_connection_only_on_allowed_query(site):
    site.back.shutdown(socket.SHUT_RD)  # it stops listening
    client = await site.client()
    client.send(DENIED, A)
    assert id_and_rcode(await client.receive()) == (2, Rcode.REFUSED)
    assert await client.receive() == b""


async def test_malformed_dns_queries_are_counted_and_not_forwarded(site):
    client, upstream = await site.ask()
    client.send(AAAA[:5] + b"\2" + AAAA[6:], b"")
    assert id_and_rcode(await client.receive()) == (3, Rcode.FORMERR)
    assert (await client.receive(), await upstream.receive()) == (b"", b"")
    assert site.outcomes[DnsOutcome.MALFORMED] == 2


async def test_dns_proxy_closes_connection_unknown_to_datapath(site):
    client, upstream = await site.ask()
    site.forced = DnsOutcome.UNSOLICITED
    client.send(AAAA)
    assert (await client.receive(), await upstream.receive()) == (b"", b"")


async def test_dns_proxy_delays_queries_over_in_flight_limit_until_response_arrives(site, monkeypatch):
    monkeypatch.setattr(session, "MAX_OPEN_QUERIES", 1)
    client, upstream = await site.ask()
    client.send(AAAA)
    with pytest.raises(TimeoutError):
        await upstream.receive(0.05)
    upstream.send(answer(A))
    assert await upstream.receive() == AAAA


async def test_dns_proxy_closes_connection_that_sends_no_complete_message(site, monkeypatch):
    monkeypatch.setattr("services.dns.proxy.server.IDLE_SECONDS", 0.05)
    client = await site.client()
    client.writer.write(frame(A)[:-1])
    assert await client.receive() == b""


async def test_dns_proxy_accepts_other_pods_when_one_reaches_its_connection_limit(site, monkeypatch):
    for name, limit in (("MAX_POD", 3), ("SHARED", 5), ("RESERVED_POD", 1)):
        monkeypatch.setattr(server, f"{name}_CONNECTIONS", limit)
    served = Counter()
    for pod in sorted([1, 2, 3] * 4):
        client = await site.client(f"127.0.0.{pod}")
        client.send(DENIED)
        served[pod] += bool(await client.receive())
    assert served == {1: 3, 2: 2, 3: 1}


async def test_pod_with_many_busy_dns_proxy_connections_does_not_delay_another_pod(site):
    *busy, other = [await site.client(f"127.0.0.{pod}") for pod in [1] * 20 + [2]]
    other.send(DENIED)
    await other.receive()
    for client in (*busy, other):
        client.send(*[DENIED] * 20)
    for _ in range(20):
        await other.receive()
    assert len(site.requests) < 100


async def test_dns_proxy_delivers_pending_answers_on_shutdown(site):
    client, upstream = await site.ask()
    site.task.cancel()
    await asyncio.sleep(0.02)
    upstream.send(answer(A))
    assert await client.receive() == answer(A)
    await site.aclose()
    await asyncio.wait([site.task])
