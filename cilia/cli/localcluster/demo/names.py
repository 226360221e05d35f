"""Demo step that allows an external server by its DNS name."""

import asyncio
import secrets
import socket
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from cilia.cli.localcluster.demo.changes import apply_policies
from cilia.cli.localcluster.demo.commands import show_command
from cilia.cli.localcluster.demo.screen import Style, align, print_title, say, styled
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import ATTEMPT_SECONDS
from cilia.kernel.reach.echo import UdpEcho
from cilia.kernel.reach.timeouts import sliced_timeout
from cilia.model.dns import message
from cilia.model.dns.message import Message, Question, Rcode, Record, RecordType
from cilia.model.dns.resolv_conf import DNS_PORT

ALLOWED_NAME: Final = "pay.example.test"
OTHER_NAME: Final = "ads.example.test"
HTTPS: Final = 443
TTL_SECONDS: Final = 300
TIMEOUT_SECONDS: Final = 5.0


async def allow_by_name(client: Machine, world: Machine) -> list[str]:
    """Connect before and after a lookup, and return the unexpected results."""
    print_title(f"Allow the cart to reach one external name: {ALLOWED_NAME}")
    apply_policies("examples/dns")
    address = world.ipv4
    with world.listen(HTTPS), closing(serve_names(world, {ALLOWED_NAME: address, OTHER_NAME: address})):
        steps = [
            (f"looks up {OTHER_NAME}", await look_up(client, address, OTHER_NAME), "NXDOMAIN", Style.RED),
            (f"connects to {address}:{HTTPS}", await connect(client, address), "dropped", Style.RED),
            (f"looks up {ALLOWED_NAME}", await look_up(client, address, ALLOWED_NAME), address, Style.GREEN),
            (f"connects to {address}:{HTTPS}", await connect(client, address), "connected", Style.GREEN),
        ]
    say(align((f"{client.name} {action}", styled(style, result)) for action, result, _, style in steps) + "\n")
    show_command(f"cilia fqdn list --pod {client.name}")
    return [f"{client.name} {action}: {result}" for action, result, expected, _ in steps if result != expected]


async def connect(client: Machine, address: str) -> str:
    """Open a TCP connection to the HTTPS port, and return ``connected`` or ``dropped``."""
    with closing(client.open_socket(socket.SOCK_STREAM, to=address)) as opened:
        try:
            async with sliced_timeout(ATTEMPT_SECONDS):
                await asyncio.get_running_loop().sock_connect(opened, (address, HTTPS))
        except TimeoutError:
            return "dropped"
    return "connected"


# A minimal DNS server and client for the demo. The server forwards no queries.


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
