"""The protocol between a gateway's replica and the agent of its node.

A frame is a length, a kind and a MessagePack map. Each side skips the kinds, fields and entries
that it does not know, so the two may be of different releases.

A replica's configuration is a set of *entries*. Each is encoded separately, so that an entry that
the replica cannot read affects no other.
"""

import asyncio
import struct
from collections.abc import Iterator
from enum import StrEnum
from typing import Final, cast

import msgspec
from msgspec import Struct

from cilia.contracts.gateway_denials import backend_name
from cilia.contracts.gateway_routes import BackendProtocol, GatewayRoute, Upstream
from cilia.contracts.gateways import GatewayListener, GatewayOptions, GatewayPart
from cilia.contracts.tables import Row

SOCKET: Final = "\0cilia-gateway"
"""An abstract socket, which exists only in the replica's network namespace."""
MAX_UPDATE_BYTES: Final = 1 << 30
MAX_REPORT_BYTES: Final = 1 << 20
"""Limit of a frame from a replica, which the agent does not trust."""
MAX_REFUSED: Final = 500
MAX_REVOKED: Final = 50_000
MAX_REASON_CHARACTERS: Final = 300
_HEADER: Final = struct.Struct("!IB")


class EntryKind(StrEnum):
    """Kind of an entry. An entry depends only on those of earlier kinds."""

    LOG = "log"
    """``LogSettings``, without a name."""
    BACKENDS = "backends"
    """A tuple of :class:`Target`, named by :func:`backends_key`."""
    SECRET = "secret"
    """The items of a secret."""
    DENIED = "denied"
    """:class:`DeniedBackends`, named after a group of clients."""
    CLIENT = "client"
    """The name of a group, as plain text. The entry's name is a pod's address."""
    PART = "part"
    """A ``GatewayPart``."""


DENIAL_KINDS: Final = (EntryKind.DENIED, EntryKind.CLIENT)
EntryKey = tuple[str, str]
"""Kind and name."""


class Target(Row, frozen=True, order=True):
    """A backend that may get new requests."""

    address: str
    port: int
    weight: int = 1


class DeniedBackends(Row, frozen=True):
    """The backends that some clients must not use (:mod:`cilia.contracts.gateway_denials`)."""

    backends: tuple[str, ...]
    is_inverted: bool = False
    """``backends`` lists the only ones that are not denied."""
    named_ports: tuple[str, ...] = ()
    elsewhere: tuple[str, ...] = ()
    """The backends that are denied on the listeners other than ``named_ports``."""
    is_elsewhere_inverted: bool = False

    def denies(self, backend: str, listener: str) -> bool:
        """Return True if the clients must not use a backend through a listener's port."""
        if listener not in self.named_ports and (backend in self.elsewhere) != self.is_elsewhere_inverted:
            return True
        return (backend in self.backends) != self.is_inverted


class Update(Struct, frozen=True, kw_only=True):
    """From the agent: changes that belong together."""

    number: int = 0
    """Identifies the update in a :class:`Status`."""
    sequence: int = 0
    """Sequence of the gateway's shard."""
    entries: dict[EntryKey, bytes | None] = msgspec.field(default_factory=dict)
    """None removes an entry."""
    is_full: bool = False
    """Entries that are neither in ``entries`` nor in ``unknown`` are removed."""
    unknown: tuple[EntryKey, ...] = ()
    """Entries that the agent has not obtained. The replica keeps its own copies."""
    lacks_denials: bool = False
    """The agent has no denials yet. The replica keeps its own, and takes no further Service."""
    absent_networks: tuple[str, ...] = ()
    """The pod networks of absent nodes. The replica removes no denial of their pods."""

    def __repr__(self) -> str:
        """Leave the entries out, so that no log or traceback has a key."""
        return f"Update(sequence={self.sequence})"


class Status(Struct, frozen=True, kw_only=True):
    """From the replica: what Envoy serves. See ``GatewayReplica``."""

    number: int = 0
    sequence: int = 0
    obstacle: str = ""
    refused: dict[str, str] = msgspec.field(default_factory=dict)
    is_draining: bool = False
    envoy_version: str = ""
    checks_listeners: bool = False
    """The replica knows ``DeniedBackends.named_ports``."""
    revoked: tuple[int, ...] = ()
    """Inodes of Envoy's sockets that the agent must abort, because their clients lost a backend."""


class Requests(Struct, frozen=True, kw_only=True):
    """From the replica: lines of the access log (:mod:`cilia.envoy.gateway_log`)."""

    lines: tuple[bytes, ...] = ()
    weight: int = 1
    """Number of requests that each line stands for."""
    discarded: int = 0
    """Requests since the previous message whose lines could not be sent."""


Frame = Update | Status | Requests
_KINDS: Final = (Update, Status, Requests)
"""The position is a frame's kind, so only append."""


def encode_frame(message: Frame) -> bytes:
    """Return a message with its header."""
    body = msgspec.msgpack.encode(message)
    return _HEADER.pack(len(body), _KINDS.index(type(message))) + body


async def read_frame(reader: asyncio.StreamReader, max_bytes: int) -> tuple[Frame | None, int]:
    """Return the next message, or None if its kind is unknown, and its size.

    Raises:
        OSError: The connection has ended, or the frame is invalid.
    """
    try:
        size, kind = _HEADER.unpack(await reader.readexactly(_HEADER.size))
        if size > max_bytes:
            raise ConnectionError(f"a message has {size} bytes, but the limit is {max_bytes}")
        body = await reader.readexactly(size)
        message = msgspec.msgpack.decode(body, type=_KINDS[kind]) if kind < len(_KINDS) else None
    except asyncio.IncompleteReadError:
        raise ConnectionError("the connection was closed") from None
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise ConnectionError(f"a message is invalid: {error}") from None
    return cast(Frame | None, message), size


def backends_key(upstream: Upstream) -> EntryKey:
    """Return the key of a Service port's backends. Its name is like ``shop/web:80:tcp``."""
    is_udp = upstream.protocol is BackendProtocol.UDP
    return EntryKind.BACKENDS, backend_name(upstream.service, upstream.port, is_udp=is_udp)


def split_backends_name(name: str) -> tuple[str, int, bool]:
    """Return the Service, its port, and whether that is a UDP port."""
    service, port, transport = name.rsplit(":", 2)
    return service, int(port), transport == "udp"


def needs_of(part: GatewayPart) -> set[EntryKey]:
    """Return the backends and secrets that a part uses."""
    match part.value:
        case GatewayOptions(client_certificate=name):
            return {(EntryKind.SECRET, name)} if name else set()
        case GatewayListener(certificates=names, is_closed=is_closed):
            return set() if is_closed else {(EntryKind.SECRET, name) for name in names}
        case route:
            return set(map(backends_key, upstreams_of(route)))


def upstreams_of(route: GatewayRoute) -> Iterator[Upstream]:
    """Yield the backends and mirrors of a route."""
    for rule in route.rules:
        yield from (each.upstream for each in rule.backends if each.upstream)
        for filters in filter(None, (rule.filters, *(each.filters for each in rule.backends))):
            yield from (each.upstream for each in filters.mirrors)
