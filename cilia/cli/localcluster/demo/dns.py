"""A minimal DNS server and client for the demo. The server forwards no queries."""

import asyncio
import secrets
import socket
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from cilia.cli.localcluster.machine import Machine
from cilia.kernel.reach.echo import UdpEcho
from cilia.model.dns import message
from cilia.model.dns.message import Message, Question, Rcode, Record, RecordType
from cilia.model.dns.resolv_conf import DNS_PORT

TTL_SECONDS: Final = 300
TIMEOUT_SECONDS: Final = 5.0


def serve_names(machine: Machine, addresses: Mapping[str, str]) -> UdpEcho:
    """Answer queries on a machine with one IPv4 address per name, until the server is closed."""

    def answer(wire: bytes, _: object) -> bytes:
        query = message.parse(wire)
        address = addresses.get(message.name_text(query.question.name))
        if address is None:
            return message.build(message.make_response(query, Rcode.NXDOMAIN))
        record = Record(query.question.name, RecordType.A, TTL_SECONDS, socket.inet_aton(address))
        return message.build(message.make_response(query, answers=[record]))

    return UdpEcho(machine.listen(DNS_PORT, socket.SOCK_DGRAM), answer)


async def look_up(client: Machine, server: str, name: str) -> str:
    """Return the IPv4 address of a name, or else the response code or ``no answer``."""
    question = Question(message.encode_name(name), RecordType.A)
    query = Message(secrets.randbits(16), message.RECURSION_DESIRED, question)
    with closing(client.open_socket(socket.SOCK_DGRAM, to=server)) as opened:
        opened.sendto(message.build(query), (server, DNS_PORT))
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                response = message.parse(await asyncio.get_running_loop().sock_recv(opened, message.MIN_UDP_BYTES))
        except TimeoutError:
            return "no answer"
    return str(response.answers[0].address) if response.answers else Rcode(response.rcode).name
