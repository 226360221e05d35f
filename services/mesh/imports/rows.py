"""Validates each record from a remote cluster, and translates its names for local use. No I/O.

A record is re-encoded from its validated fields, so untrusted bytes never reach the local etcd.
"""

import re
import sys
from collections.abc import Callable, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cilia.contracts.encryption import Progress, key_problem
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.labels import CLUSTER, DEFAULT_SOURCE, NAMED_PORT, Label, canonical, parse_labels
from cilia.contracts.mesh import SharedBackend, remote_node
from cilia.contracts.names import is_label, is_owner, is_subdomain
from cilia.contracts.pod_criteria import ScopedKey
from cilia.contracts.tables import Endpoint, Node
from cilia.model.balancing.fields import MAX_WEIGHT
from cilia.model.balancing.ports import MAX_PORTS
from cilia.runtime.net.spans import Span
from services.mesh.imports.bounds import ADVICE, ImportBounds, sanitise
from services.mesh.imports.networks import parse_canonical_ip

MAX_VALUE_BYTES: Final = 32_768
MAX_ADDRESSES: Final = 16
"""Maximum number of a node's additional addresses that are imported."""
MIN_BLOCK: Final = 4
"""Minimum block size: the network address, the gateway, and some addresses for pods."""
MAX_KEY_STEP: Final = 1 << 48
OVERSIZED: Final = b"\0"
"""Value that is kept in place of one that is too large."""
POD_SOURCES: Final = frozenset({DEFAULT_SOURCE, "container", NAMED_PORT})

_NUMBER: Final = re.compile(r"[1-9][0-9]{0,9}")
_PORT_LABEL: Final = re.compile(r"[-a-zA-Z0-9]{1,63}/[-A-Z0-9]{1,63}/([1-9][0-9]{0,4})")
_ZONE: Final = re.compile(r"[-_.a-zA-Z0-9]{0,63}")
_ROUTING: Final = re.compile(r"(native|vxlan:[0-9]{1,5})?")
_NODE_DECODER: Final = msgspec.json.Decoder(Node)
_ENDPOINT_DECODER: Final = msgspec.json.Decoder(Endpoint)
_BACKEND_DECODER: Final = msgspec.json.Decoder(SharedBackend)


class Kind(StrEnum):
    """The kind of a row, which is the first part of its key. Rows depend only on earlier kinds."""

    NODES = "nodes"
    IDENTITIES = "identities"
    ENDPOINTS = "endpoints"
    BACKENDS = "backends"
    ENCRYPTION = "encryption"
    SELECTORS = "selectors"


KINDS: Final[Mapping[str, Kind]] = {kind.value: kind for kind in Kind}


def kind_of(key: str) -> Kind | None:
    """Return the kind of a row, or None if this version does not know the kind."""
    return KINDS.get(key.partition("/")[0])


class Candidate(msgspec.Struct, frozen=True, gc=False):
    """A row that is valid on its own. Its admission still depends on other rows."""

    value: bytes
    """Value to store."""
    needs: tuple[str, ...] = ()
    """Keys of the rows that this row refers to. An endpoint refers to its node and its identity."""
    addresses: tuple[int, ...] = ()
    """A node's or endpoint's addresses. For a non-pod backend, the node address that it
    requires.
    """
    blocks: tuple[Span, ...] = ()


class Refusal(NamedTuple):
    """Reason why a row isn't admitted."""

    reason: str


class _InvalidField(ValueError):
    """Error of a field."""

    def __init__(self, field: str, value: object, reason: str) -> None:
        super().__init__(f"{field} {sanitise(value)!r} {reason}")


def read_row(bounds: ImportBounds, key: str, value: bytes) -> Candidate | Refusal:
    """Check a row of a known kind against its cluster's bounds."""
    kind, _, name = key.partition("/")
    if value == OVERSIZED or len(value) > MAX_VALUE_BYTES:
        return Refusal(f"the record is larger than {MAX_VALUE_BYTES:,} bytes")
    try:
        return _READERS[kind](bounds, name, value)
    except _InvalidField as error:
        return Refusal(str(error))
    except (ValueError, RecursionError) as error:
        return Refusal(f"failed to decode the record ({sanitise(error)})")


def unknown_pod_identity(bounds: ImportBounds) -> tuple[str, bytes]:
    """Return key and value of the identity of a cluster's unknown pods."""
    key = f"{Kind.IDENTITIES}/{bounds.membership.numbering.unknown_pod}"
    return key, canonical([_cluster_label(bounds)]).encode()


def as_exported(cluster: str, key: str, stored: bytes) -> bytes:
    """Convert a stored value back to a form that :func:`read_row` accepts."""
    ours = f'["{cluster}/'.encode()  # nodes and endpoints are arrays that begin with the node's name
    return b'["' + stored[len(ours) :] if kind_of(key) is not Kind.IDENTITIES and stored.startswith(ours) else stored


def without_addresses(node: Candidate, contested: Callable[[int], bool]) -> Candidate | Refusal:
    """Return a node without the additional addresses that belong to other clusters.

    An example is a bridge address that all machines have. The node is refused if its primary IPv4
    or IPv6 address belongs to another cluster.
    """
    row = _NODE_DECODER.decode(node.value)
    for field, address in (("ipv4", row.ipv4), ("ipv6", row.ipv6)):
        if address and contested(parse_canonical_ip(address)):
            return Refusal(f"{field} {address!r} is the address of a node of another cluster")
    row = replace(row, addresses=tuple(each for each in row.addresses if not contested(parse_canonical_ip(each))))
    addresses = tuple(each for each in node.addresses if not contested(each))
    return replace(node, value=msgspec.json.encode(row), addresses=addresses)


def _read_node(bounds: ImportBounds, name: str, value: bytes) -> Candidate:
    row = _NODE_DECODER.decode(value)
    _require(row.name == name and is_label(name), "name", row.name, "is invalid or does not match its key")
    fits = _ROUTING.fullmatch(row.routing) and (row.routing in ("", bounds.routing) or not bounds.routing)
    _require(
        fits, "routing", row.routing, f"does not match the mesh's routing mode, {bounds.routing or 'native or vxlan'}"
    )
    own = _parse_addresses(row.ipv4, row.ipv6)
    _require(row.ipv4, "ipv4", "", "is missing")
    for field, address, number in own:
        _require(_is_for_nodes(bounds, number), field, address, f"is outside of its node networks; {ADVICE}")
    further = {each: _parse_address("addresses", each) for each in row.addresses}
    kept = [each for each, number in further.items() if _is_for_nodes(bounds, number)][:MAX_ADDRESSES]
    blocks = tuple(_read_block(bounds, each) for each in row.pod_cidrs)
    _require(len(set(blocks)) == len(blocks), "pod_cidrs", row.pod_cidrs, "contain a duplicate block")
    if problem := key_problem(row.wireguard):
        raise _InvalidField(*problem)
    ours = Node(_local_name(bounds, name), row.ipv4, row.ipv6, (), row.pod_cidrs, tuple(kept), routing=row.routing)
    ours = replace(ours, wireguard=row.wireguard)
    addresses = {*(number for _, _, number in own), *(further[each] for each in kept)}
    return Candidate(msgspec.json.encode(ours), (), tuple(sorted(addresses)), blocks)


def _read_block(bounds: ImportBounds, block: str) -> Span:
    address, _, length = block.partition("/")
    _require(_NUMBER.fullmatch(length), "block", block, "has no prefix length")
    _parse_address("block", address)
    span = Span.of(block)
    _require(span.last - span.first + 1 >= MIN_BLOCK, "block", block, "is too small for pods")
    _require(bounds.pods.holds(*span), "block", block, f"is outside of its pod networks; {ADVICE}")
    _require(not bounds.local_networks.overlaps(*span), "block", block, "overlaps a block of a local node")
    return span


def _read_identity(bounds: ImportBounds, name: str, value: bytes) -> Candidate:
    numbers = bounds.membership.numbering.numbers
    is_its = _NUMBER.fullmatch(name) and int(name) in numbers
    _require(is_its, "identity", name, f"is outside its cluster's range, {numbers.start} to {numbers[-1]}")
    cluster = _cluster_label(bounds)
    labels = parse_labels(filter(None, value.decode().split(";"))) - {cluster}
    _require(labels, "labels", "", "are missing")
    for label in sorted(labels):
        _require(label.source in POD_SOURCES and ":" not in label.key, "label", label, "is not a pod label")
        _require(label.key != CLUSTER, "label", label, "is reserved for the cluster name")
        if label.source == NAMED_PORT:
            port = _PORT_LABEL.fullmatch(label.key)
            _require(port and _is_port(int(port[1])) and not label.value, "label", label, "is not a valid named port")
    stored = canonical(parse_labels(map(str, (*labels, cluster)))).encode()  # recheck limits with the new label
    _require(len(stored) <= MAX_VALUE_BYTES, "labels", value, f"are larger than {MAX_VALUE_BYTES:,} bytes")
    return Candidate(stored)


def _read_endpoint(bounds: ImportBounds, name: str, value: bytes) -> Candidate:
    row = _ENDPOINT_DECODER.decode(value)
    _require(name == f"{row.node}/{row.id}", "node and id", f"{row.node}/{row.id}", "do not match its key")
    _require(is_label(row.node), "node", row.node, "is not a valid node name")
    _require(1 <= row.id <= 0xFFFF, "id", row.id, "must be 1 to 65535")
    _require(
        int(row.identity) in bounds.membership.numbering.numbers,
        "identity",
        row.identity,
        "is outside its cluster's range",
    )
    _require(not row.namespace or is_label(row.namespace), "namespace", row.namespace, "is not a valid name")
    _require(not row.name or is_subdomain(row.name), "name", row.name, "is not a valid name")
    _require(not row.owner or is_owner(row.owner), "owner", row.owner, "is not Kind/name")
    own = _parse_addresses(row.ipv4, row.ipv6)
    _require(own, "ipv4", "", "is missing")
    for field, address, number in own:
        _require(bounds.pods.holds(number, number), field, address, f"is outside of its pod networks; {ADVICE}")
    needs = sys.intern(f"{Kind.NODES}/{row.node}"), sys.intern(f"{Kind.IDENTITIES}/{row.identity}")
    # The identity's labels have the named ports, and DNS names are local to a cluster.
    ours = replace(row, node=_local_name(bounds, row.node), named_ports=(), dns_names=(), membership=None)
    ours = replace(ours, twin_identity=Identity(0))  # it could name a local identity
    return Candidate(msgspec.json.encode(ours), needs, tuple(number for _, _, number in own))


def _read_backend(bounds: ImportBounds, name: str, value: bytes) -> Candidate:
    row = _BACKEND_DECODER.decode(value)
    claimed = f"{row.service}/{row.address}"
    _require(name == claimed, "service and address", claimed, "do not match its key")
    namespace, _, service = row.service.partition("/")
    _require(is_label(namespace) and is_subdomain(service), "service", row.service, "is not namespace/name")
    _require(0 <= row.weight <= MAX_WEIGHT, "weight", row.weight, f"must be 0 to {MAX_WEIGHT}")
    _require(len(row.ports) <= MAX_PORTS, "ports", len(row.ports), f"exceed the limit of {MAX_PORTS}")
    for port in row.ports:
        _require(
            (not port[0] or is_label(port[0])) and 0 < port[1] < 256 and _is_port(port[2]), "port", port, "is invalid"
        )
    node = row.node.removeprefix(f"{bounds.membership.name}/")
    _require(not node or is_subdomain(node), "node", row.node, "is not a valid node name")
    _require(_ZONE.fullmatch(row.zone), "zone", row.zone, "is not a valid name")
    _require(not row.pod or is_subdomain(row.pod), "pod", row.pod, "is not a valid name")
    number = _parse_address("address", row.address)
    is_pod = bounds.pods.holds(number, number)
    _require(is_pod or _is_for_nodes(bounds, number), "address", row.address, f"is outside of its networks; {ADVICE}")
    _require(not bounds.local_networks.holds(number, number), "address", row.address, "is in a block of a local node")
    ours = replace(row, node=node and _local_name(bounds, node))
    return Candidate(msgspec.json.encode(ours), (), () if is_pod else (number,))


def _read_encryption(_: ImportBounds, name: str, value: bytes) -> Candidate:
    _require(name == "progress", "name", name, "must be 'progress'")
    row = msgspec.json.decode(value, type=Progress)
    for step in (row.step, row.previous):
        _require(0 <= step.key_step <= MAX_KEY_STEP, "key_step", step.key_step, f"must be 0 to {MAX_KEY_STEP}")
    return Candidate(msgspec.json.encode(row))


def _read_selectors(_: ImportBounds, name: str, value: bytes) -> Candidate:
    _require(name == "keys", "name", name, "must be 'keys'")
    keys = msgspec.json.decode(value, type=list[ScopedKey])
    for namespace, _key in keys:
        _require(not namespace or is_label(namespace), "namespace", namespace, "is not a valid name")
    return Candidate(msgspec.json.encode(keys))


_READERS: Final[Mapping[str, Callable[[ImportBounds, str, bytes], Candidate]]] = {
    Kind.NODES: _read_node,
    Kind.IDENTITIES: _read_identity,
    Kind.ENDPOINTS: _read_endpoint,
    Kind.BACKENDS: _read_backend,
    Kind.ENCRYPTION: _read_encryption,
    Kind.SELECTORS: _read_selectors,
}


def _require(holds: object, field: str, value: object, reason: str) -> None:
    if not holds:
        raise _InvalidField(field, value, reason)


def _parse_address(field: str, address: str) -> int:
    try:
        return parse_canonical_ip(address)
    except ValueError as error:
        raise _InvalidField(field, address, sanitise(error)) from None


def _parse_addresses(ipv4: str, ipv6: str) -> list[tuple[str, str, int]]:
    """Return the field name, text and integer value of each address that is not empty."""
    given = [(field, address) for field, address in (("ipv4", ipv4), ("ipv6", ipv6)) if address]
    for field, address in given:
        _require((":" in address) == (field == "ipv6"), field, address, "has the wrong address family")
    return [(field, address, _parse_address(field, address)) for field, address in given]


def _is_for_nodes(bounds: ImportBounds, number: int) -> bool:
    return bounds.nodes.holds(number, number) and not bounds.local_networks.holds(number, number)


def _is_port(number: int) -> bool:
    return 1 <= number <= 0xFFFF


def _local_name(bounds: ImportBounds, node: str) -> NodeName:
    return remote_node(bounds.membership.name, node)


def _cluster_label(bounds: ImportBounds) -> Label:
    return Label(DEFAULT_SOURCE, CLUSTER, bounds.membership.name)
