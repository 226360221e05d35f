"""Parses the packet whose verdict is to be explained: its protocol, and port or ICMP type."""

from dataclasses import dataclass

from cilia.contracts.http_requests import HttpRequest, RequestSummary
from cilia.contracts.protocols import EXTENSIONS, ICMP_ANSWERS, PORTLESS, TRANSPORTS, protocol_name, protocol_number
from cilia.contracts.tables import DNS_PROTOCOLS
from cilia.manifests.errors import PolicyError
from cilia.model.policy.explain.names import BadName, read_name


class BadPort(PolicyError):
    """A port argument is malformed, or names a kind of packet that cannot start a flow."""

    def __init__(self, text: str, reason: str = "must be a port/protocol, such as 80/TCP, 8/ICMP or GRE") -> None:
        super().__init__(f"port {text!r}: {reason}")


@dataclass(frozen=True, slots=True)
class Packet:
    """Packets of one IP protocol to one destination port, or of one ICMP type."""

    protocol: int
    port: int
    query: str = ""
    """If set, only the DNS queries for this name."""
    request: HttpRequest | RequestSummary | None = None
    """If set, only this HTTP request or TLS connection."""

    @property
    def connection(self) -> "Packet":
        """The packets without a query or a request."""
        return Packet(self.protocol, self.port) if self.query or self.request else self

    def __str__(self) -> str:
        return f"{self.port}/{protocol_name(self.protocol)}"


def read_query(text: str, protocol: int) -> str:
    """Return the normalized name of a DNS query; empty if the text is empty.

    Raises:
        BadName: The text is not a name, or the protocol does not carry DNS.
    """
    if text and protocol not in DNS_PROTOCOLS:
        raise BadName("query", text, f"needs a UDP or TCP port, not {protocol_name(protocol)}")
    return text and read_name("query", text)


def read_port(text: str) -> tuple[str, int]:
    """Parse ``port/protocol``. Return the port's number or name, and the IP protocol number.

    Raises:
        BadPort: The text is malformed, or such a packet cannot start a flow.
    """
    port, _, protocol = ("0", "", text) if text in PORTLESS else text.partition("/")
    try:
        number = protocol_number(protocol or "TCP")
    except ValueError:
        raise BadPort(text) from None
    if not port or (port.isdigit() and int(port) > 65_535):
        raise BadPort(text)
    if number in EXTENSIONS:
        raise BadPort(text, "is an IPv6 extension header, not a protocol")
    request_types = ICMP_ANSWERS.get(number, {}).values()
    if request_types and (not port.isdigit() or int(port) not in request_types):
        types = ", ".join(map(str, sorted(request_types)))
        raise BadPort(
            text, f"cannot start a flow; use an ICMP request type ({types}); ICMP replies and errors need no rule"
        )
    if not request_types and number not in TRANSPORTS.values() and port != "0":
        raise BadPort(text, f"protocol {protocol_name(number)} has no ports")
    return port, number
