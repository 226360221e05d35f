"""Zone records that make an answer depend on the Docker networks of the client.

Their names begin with the root label, so no query can ask for them. There are three kinds:

- a *client* record has the :class:`View` of a local container's address;
- an *owner* record has the view of the container to which an ordinary record belongs;
- a *scoped* record is an answer for the members of one network.
"""

from functools import lru_cache
from ipaddress import ip_address
from typing import Final, NamedTuple, Self

import msgspec

from cilia.contracts.networks import Isolation, NetworkMembership
from cilia.model.dns.zone import ZoneRecord

HIDDEN: Final = b"\0"
_VIEW_TYPE: Final = 65_280  # for private use (RFC 6895)


class View(NamedTuple):
    """The part of a container's membership that decides which names it can look up."""

    project: str
    isolation: Isolation
    networks: tuple[str, ...]

    @classmethod
    def of(cls, membership: NetworkMembership) -> Self:
        """Return the view of a container."""
        return cls(membership.project, membership.isolation, tuple(each.name for each in membership.networks))

    def needs_network(self, other: "View") -> bool:
        """Return True if two containers see each other only through a network that they share."""
        both = {self.isolation, other.isolation} - {Isolation.NONE}
        return self.project == other.project if both == {Isolation.PROJECT} else bool(both)

    def record(self, name: bytes) -> ZoneRecord:
        """Return a client record or an owner record."""
        return name, _VIEW_TYPE, msgspec.msgpack.encode(self)


@lru_cache(maxsize=4096)
def decode_view(data: bytes) -> View:
    """Decode the data of a record. An unreadable view is that of a fully isolated container."""
    try:
        return msgspec.msgpack.decode(data, type=View)
    except msgspec.DecodeError:
        return View("", Isolation.INTERNAL, ())


@lru_cache(maxsize=4096)
def client_name(address: str) -> bytes:
    """Return the name of an address's client record."""
    return HIDDEN + b"c" + ip_address(address).packed


def owner_name(record: ZoneRecord) -> bytes:
    """Return the name of the owner record for an ordinary record."""
    return HIDDEN + b"o" + record[0] + record[2]


def scoped_name(name: bytes, network: str) -> bytes:
    """Return the name under which the records of a name are stored for one network."""
    return HIDDEN + b"s" + name + network.encode()
