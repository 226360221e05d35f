"""Maps drop reasons to Cilium's metric labels, so that its dashboards and alerts keep working."""

from typing import Final

from cilia.abi.enums import DropReason

DROP_REASON_LABELS: Final = {reason: reason.name.replace("_", " ").capitalize() for reason in DropReason} | {
    DropReason.INVALID_MAC: "Invalid source mac",
    DropReason.INVALID_SOURCE: "Invalid source ip",
    DropReason.CT_INVALID: "CT: Truncated or invalid header",
    DropReason.UNKNOWN_L3: "Unsupported L3 protocol",
    DropReason.MISSING_STAGE: "Missed tail call",
    DropReason.UNKNOWN_L4: "Unknown L4 protocol",
    DropReason.UNKNOWN_ICMP_TYPE: "Unknown ICMPv4 type",
    DropReason.NO_TUNNEL_KEY: "Error retrieving tunnel key",
    DropReason.UNKNOWN_TARGET: "Unknown L3 target address",
    DropReason.NO_ENDPOINT: "No matching local container found",
    DropReason.CT_CREATE: "CT: Map insertion failed",
    DropReason.INVALID_EXTENSION: "Invalid IPv6 extension header",
    DropReason.FRAGMENT: "IP fragmentation not supported",
    DropReason.NO_BACKEND: "Service backend not found",
    DropReason.NO_OVERLAY: "No tunnel/encapsulation endpoint (datapath BUG!)",
    DropReason.NAT_NO_PORT: "No mapping for NAT masquerade",
    DropReason.NAT_PROTOCOL: "Unsupported protocol for NAT masquerade",
    DropReason.ENCAP_PROHIBITED: "Encapsulation traffic is prohibited",
    DropReason.FRAGMENT_UNKNOWN: "First logical datagram fragment not found",
    DropReason.SOURCE_RANGE: "Denied by LB src range check",
    DropReason.DENIED_BY_RULE: "Policy denied by denylist",
    DropReason.AUTH_REQUIRED: "Authentication required",
    DropReason.UNENCRYPTED: "Traffic is unencrypted",
    DropReason.TTL_EXCEEDED: "TTL exceeded",
    DropReason.NO_EGRESS_GATEWAY: "No egress gateway found",
    DropReason.NO_EGRESS_IP: "No Egress IP configured",
}
"""Values of the label ``reason``: Cilium's wording, or else the reason's name as a phrase."""
