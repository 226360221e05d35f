"""Hubble's names for drop reasons. The numeric codes are the same as Cilia's."""

from typing import Final

from cilia.abi.enums import DropReason
from cilia.contracts.flow_events import Flow

UNKNOWN_ICMPV6_TYPE: Final = 146
DROP_REASONS: Final[dict[int, str]] = {
    DropReason.INVALID_MAC: "INVALID_SOURCE_MAC",
    DropReason.INVALID_SOURCE: "INVALID_SOURCE_IP",
    DropReason.POLICY_DENIED: "POLICY_DENIED",
    DropReason.INVALID_PACKET: "INVALID_PACKET_DROPPED",
    DropReason.CT_INVALID: "CT_TRUNCATED_OR_INVALID_HEADER",
    DropReason.UNKNOWN_L3: "UNSUPPORTED_L3_PROTOCOL",
    DropReason.MISSING_STAGE: "MISSED_TAIL_CALL",
    DropReason.UNKNOWN_L4: "UNKNOWN_L4_PROTOCOL",
    DropReason.UNKNOWN_ICMP_TYPE: "UNKNOWN_ICMPV4_TYPE",
    UNKNOWN_ICMPV6_TYPE: "UNKNOWN_ICMPV6_TYPE",
    DropReason.NO_TUNNEL_KEY: "ERROR_RETRIEVING_TUNNEL_KEY",
    DropReason.UNKNOWN_TARGET: "UNKNOWN_L3_TARGET_ADDRESS",
    DropReason.NO_ENDPOINT: "NO_MATCHING_LOCAL_CONTAINER_FOUND",
    DropReason.CT_CREATE: "CT_MAP_INSERTION_FAILED",
    DropReason.INVALID_EXTENSION: "INVALID_IPV6_EXTENSION_HEADER",
    DropReason.FRAGMENT: "IP_FRAGMENTATION_NOT_SUPPORTED",
    DropReason.NO_BACKEND: "SERVICE_BACKEND_NOT_FOUND",
    DropReason.NO_OVERLAY: "NO_TUNNEL_OR_ENCAPSULATION_ENDPOINT",
    DropReason.NAT_NO_PORT: "NO_MAPPING_FOR_NAT_MASQUERADE",
    DropReason.NAT_PROTOCOL: "UNSUPPORTED_PROTOCOL_FOR_NAT_MASQUERADE",
    DropReason.ENCAP_PROHIBITED: "ENCAPSULATION_TRAFFIC_IS_PROHIBITED",
    DropReason.INVALID_IDENTITY: "INVALID_IDENTITY",
    DropReason.UNKNOWN_SENDER: "UNKNOWN_SENDER",
    DropReason.FRAGMENT_UNKNOWN: "FIRST_LOGICAL_DATAGRAM_FRAGMENT_NOT_FOUND",
    DropReason.SOURCE_RANGE: "DENIED_BY_LB_SRC_RANGE_CHECK",
    DropReason.DENIED_BY_RULE: "POLICY_DENY",
    DropReason.AUTH_REQUIRED: "AUTH_REQUIRED",
    DropReason.NO_EGRESS_GATEWAY: "NO_EGRESS_GATEWAY",
    DropReason.UNENCRYPTED: "UNENCRYPTED_TRAFFIC",
    DropReason.TTL_EXCEEDED: "TTL_EXCEEDED",
    DropReason.POLICY_NOT_READY: "DROP_EP_NOT_READY",
    DropReason.NO_EGRESS_IP: "DROP_NO_EGRESS_IP",
}
"""Hubble's names for the drop reasons that Cilium also has. Others have only a numeric code."""
REASON_NUMBERS: Final = {each.name.lower().replace("_", "-"): int(each) for each in DropReason} | {"too-big": 136}
"""Hubble's code for each drop reason. Its "Fragmentation needed" differs from Cilia's code."""
REASON_NAMES: Final = {number: name for name, number in REASON_NUMBERS.items()} | {
    UNKNOWN_ICMPV6_TYPE: "unknown-icmp-type"
}


def reason_number(flow: Flow) -> int:
    """Return Hubble's number for a flow's drop reason; 0 if there is none."""
    number = REASON_NUMBERS.get(flow.reason, 0)
    return UNKNOWN_ICMPV6_TYPE if number == DropReason.UNKNOWN_ICMP_TYPE and flow.family == 6 else number
