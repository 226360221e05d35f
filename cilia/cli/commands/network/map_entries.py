"""Formats BPF map entries (``bpf/maps``) for display, adding names to numeric IDs. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from cilia.abi import codec, enums, structs
from cilia.contracts.host_policy import SOME_PODS
from cilia.contracts.protocols import protocol_name
from cilia.contracts.shared_sets import SHARED_SET
from cilia.contracts.tables import BY_NAME, DNS_PROTOCOLS, EVERY_POD, FIRST_PEER_SET, NETWORK_MARK, PROXY_PROTOCOL

Fields = dict[str, int | str]
MAPPED_BITS: Final = 96
"""Bits before an IPv4 address in a map."""
RANGE_BITS: Final = 96
"""Bits before the address in the key of a source range."""
SHOWN_SLOTS: Final = 12
_RECORD_BYTES: Final = {
    "cilia_dns_addresses": structs.DNS_ADDRESS.size,
    "cilia_dns_names": structs.DNS_NAME.size,
    "cilia_dns_queries": codec.U64.size,
    "cilia_dns_states": structs.DNS_STATE.size,
    "cilia_dns_uses": structs.DNS_USE.size,
}
"""Maps whose values are pages of records. ``cilia fqdn list`` shows the names and addresses."""
_ENUM_FIELDS: Final[Mapping[str, type[IntEnum]]] = {
    "direction": enums.PolicyDirection,
    "reason": enums.DropReason,
    "way": enums.Way,
    "cilia_ct4.kind": enums.NextHopKind,
    "cilia_ct6.kind": enums.NextHopKind,
    "cilia_policy.precedence": enums.PolicyPrecedence,
    "cilia_host_addresses.value": enums.HostAddressKind,
    "cilia_devices.role": enums.DeviceRole,
    "cilia_dns_metrics.index": enums.DnsOutcome,
    "cilia_fragment_paths.kind": enums.FragmentPathKind,
    "cilia_gateways.index": enums.GatewayFamily,
}
_FLAG_FIELDS: Final[Mapping[str, type[IntEnum]]] = {
    "tcp_flags": enums.TcpFlag,
    "state": enums.CtState,
    "role": enums.CtRole,
    "cilia_endpoints.flags": enums.EndpointFlag,
    "cilia_ipcache.flags": enums.IpcacheFlag,
    "cilia_frontends.flags": enums.FrontendFlag,
    "cilia_backends.value": enums.BackendFlag,
    "cilia_external.state": enums.ExternalState,
}


@dataclass(frozen=True, slots=True)
class NameLookup:
    """Names of identities and Services by ID, and of policies by cookie."""

    identities: Mapping[int, str]
    policies: Mapping[int, str]
    services: Mapping[int, str]

    def decode(self, name: str, key: Fields, value: Fields) -> Fields:
        """Return the readable fields of a map entry, with the fields of the key first."""
        fields = _format_key(name, key)
        fields = fields | {f"value.{field}" if field in fields else field: each for field, each in value.items()}
        if name == "cilia_maglev":
            fields["slots"] = _first_slots(str(fields.pop("value")))
        if name in _RECORD_BYTES:
            fields["records"] = _count_records(bytes.fromhex(str(fields.pop("value"))), _RECORD_BYTES[name])
        return {
            field: self._number(name, field, each) if isinstance(each, int) else each for field, each in fields.items()
        }

    def _number(self, name: str, field: str, number: int) -> int | str:
        kind = field.rpartition(".")[2].rstrip("01")
        if choices := _ENUM_FIELDS.get(kind) or _ENUM_FIELDS.get(f"{name}.{kind}"):
            return _enum_name(number, choices)
        if flags := _FLAG_FIELDS.get(f"{name}.{kind}") or _FLAG_FIELDS.get(kind):
            return ",".join(_enum_name(bit, flags) for bit in flags if bit.bit_count() == 1 and number & bit) or "-"
        match kind:
            case "identity" if number in self.identities and (number or name != "cilia_policy"):
                return f"{number} ({self.identities[number]})"
            case "identity":
                return describe_peer(number)
            case "protocol" if name == "cilia_policy":
                return describe_protocol(number)
            case "protocol":
                return protocol_name(number) if number else "any"
            case "cookie" | "service":
                return (self.policies if kind == "cookie" else self.services).get(number, number or "-")
        return number


def describe_protocol(number: int) -> str:
    """Name the protocol of a policy entry, which may be a pseudo-protocol."""
    if number == PROXY_PROTOCOL:
        return "proxy/TCP"
    for transport, pseudo in DNS_PROTOCOLS.items():
        if number == pseudo:
            return f"DNS/{protocol_name(transport)}"
    return protocol_name(number) if number else "any"


def describe_peer(number: int) -> str:
    """Name the peer of a policy entry: an identity, a set of identities, all other pods, or any."""
    if number == BY_NAME:
        return "by name"
    if number == NETWORK_MARK.identity:
        return "other networks"
    if number == SOME_PODS:
        return "some pods"
    if number == SHARED_SET:
        return "shared set"
    if number == EVERY_POD:
        return "other pods"
    return f"set {number - FIRST_PEER_SET:x}" if number >= FIRST_PEER_SET else str(number or "any")


def _format_key(name: str, key: Fields) -> Fields:
    match key:
        case {"value": int(index)} if name == "cilia_metrics":
            outcome, hook = divmod(index, enums.Hook.HOOKS)
            return {
                "outcome": _enum_name(outcome, enums.Outcome, enums.DropReason),
                "hook": _enum_name(hook, enums.Hook),
            }
        case {"value": index}:
            return {"index": index}
        case {"prefixlen": int(bits), "address": str(address), **others}:
            bits -= RANGE_BITS if name == "cilia_source_ranges" else 0
            return {"prefix": f"{address}/{bits if ':' in address else bits - MAPPED_BITS}"} | others
        case {"prefixlen": int(bits), "destination": str(address), **others}:
            bits -= enums.EgressBits.FAMILY + (0 if ":" in address else MAPPED_BITS)
            return others | {"destination": f"{address}/{bits}" if bits >= 0 else "default"}
    return key


def _first_slots(page: str) -> str:
    """Return the first slots of a page of a Maglev table. The page is given in hexadecimal."""
    return " ".join(map(str, memoryview(bytes.fromhex(page)).cast("H")[:SHOWN_SLOTS])) + " ..."


def _count_records(page: bytes, size: int) -> str:
    return f"{sum(any(page[at : at + size]) for at in range(0, len(page), size))} of {len(page) // size}"


def _enum_name(number: int, *kinds: type[IntEnum]) -> str:
    names = (each.name for kind in kinds for each in kind if each == number)
    return next(names, str(number or "-")).lower().replace("_", "-")
