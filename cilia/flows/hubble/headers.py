"""Converts a packet's layer 4 header into Hubble's flow fields ``l4`` and ``Summary``. No I/O."""

from typing import Any, Final

from cilia.contracts.flow_events import Flow

WITH_PORTS: Final = frozenset({"tcp", "udp", "sctp"})
FLAG_ORDER: Final = ("SYN", "ACK", "RST", "FIN", "PSH", "URG", "ECE", "CWR")
ICMP_TYPES: Final = {
    "icmpv4": {
        0: "EchoReply",
        3: "DestinationUnreachable",
        5: "Redirect",
        8: "EchoRequest",
        11: "TimeExceeded",
        12: "ParameterProblem",
        13: "TimestampRequest",
        14: "TimestampReply",
    },
    "icmpv6": {
        1: "DestinationUnreachable",
        2: "PacketTooBig",
        3: "TimeExceeded",
        4: "ParameterProblem",
        128: "EchoRequest",
        129: "EchoReply",
        134: "RouterAdvertisement",
        135: "NeighborSolicitation",
        136: "NeighborAdvertisement",
        137: "Redirect",
    },
}
ICMP_CODES: Final[dict[tuple[str, int], dict[int, str]]] = {
    ("icmpv4", 3): {0: "Net", 1: "Host", 2: "Protocol", 3: "Port", 4: "FragmentationNeeded", 13: "CommAdminProhibited"},
    ("icmpv4", 11): {0: "TTLExceeded", 1: "FragmentReassemblyTimeExceeded"},
    ("icmpv6", 1): {0: "NoRouteToDst", 1: "AdminProhibited", 3: "AddressUnreachable", 4: "PortUnreachable"},
    ("icmpv6", 3): {0: "HopLimitExceeded", 1: "FragmentReassemblyTimeExceeded"},
}


def layer4_of(flow: Flow) -> dict[str, Any] | None:
    """Return the fields of ``flow.Layer4``."""
    if flow.header in ICMP_TYPES:
        return {f"ICMPv{flow.family}": {"type": flow.icmp_error or flow.destination_port, "code": flow.icmp_code}}
    header: dict[str, Any] = {"source_port": flow.source_port, "destination_port": flow.destination_port}
    if flow.header == "tcp" and flow.flags:
        header["flags"] = dict.fromkeys(flow.flags, True)
    return {flow.header.upper(): header} if flow.header in WITH_PORTS else None


def describe_egress(flow: Flow) -> str:
    """Return a flow's egress gateway, with its address if that is known."""
    return f"egress gateway {flow.egress_gateway}" + (f" as {flow.egress_address}" if flow.egress_address else "")


def describe_header(flow: Flow) -> str:
    """Return the ``Summary`` of a packet."""
    if flow.header in ICMP_TYPES:
        number = flow.icmp_error or flow.destination_port
        known = ICMP_CODES.get((flow.header, number), {})
        code = known.get(flow.icmp_code, flow.icmp_code and f"Code: {flow.icmp_code}")
        return f"ICMPv{flow.family} {ICMP_TYPES[flow.header].get(number, number)}" + (f"({code})" if code else "")
    if flow.flags:
        return f"TCP Flags: {', '.join(sorted(flow.flags, key=FLAG_ORDER.index))}"
    return flow.protocol.upper() if flow.source or flow.destination else "Ethernet"
