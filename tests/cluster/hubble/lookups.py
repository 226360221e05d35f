"""A DNS lookup between two pods, in which the test is both the client and the server."""

import socket

import dns.message
import dns.rrset

from cilia.cli.localcluster.pod import Pod
from laboratory.wait import PATIENCE_SECONDS


def look_up(client: Pod, server: Pod, name: str, address: str = "", *, ttl: int = 300) -> int:
    """Ask for a name and answer with an address. Return the response code that the client gets.

    Without an address the server stays silent, as policy is expected to deny the query.
    """
    kind, to = ("AAAA", server.ipv6) if ":" in address else ("A", server.ipv4)
    with server.listen(53, socket.SOCK_DGRAM) as serving, client.open_socket(socket.SOCK_DGRAM, to=to) as asking:
        for each in (serving, asking):
            each.settimeout(PATIENCE_SECONDS)
        asking.sendto(dns.message.make_query(name, kind).to_wire(), (to, 53))
        if address:
            wire, sender = serving.recvfrom(512)
            response = dns.message.make_response(dns.message.from_wire(wire))
            response.answer.append(dns.rrset.from_text(f"{name}.", ttl, "IN", kind, address))
            serving.sendto(response.to_wire(), sender)
        return dns.message.from_wire(asking.recv(512)).rcode()
