"""Limits how many DNS names and addresses the recorded flows contain per source. No I/O.

The agent and the recorder component both apply the limit.

An object store has thousands of addresses for one name, and some clients query random names.
Without a quota, either would displace all other recorded flows.
"""

from collections.abc import Hashable
from typing import Final, TypeVar

from msgspec.structs import replace

from cilia.contracts.flows import FlowPeer, RecordedPeer

MAX_ADDRESSES: Final = 16
"""Maximum number of addresses of one name that are recorded for one source."""
MAX_SIBLINGS: Final = 64
"""Maximum number of queried names with the same parent domain that are recorded for one source."""
MAX_NAMES: Final = 512
"""Maximum number of queried names, and of destination names, that are recorded for one source."""

P = TypeVar("P", FlowPeer, RecordedPeer)


class NameQuota:
    """Remembers the names and addresses that each source has used."""

    def __init__(self) -> None:
        self._groups: dict[Hashable, set[Hashable]] = {}
        self.size = 0
        """Number of remembered values."""

    def limit_query(self, source: Hashable, name: str) -> str:
        """Return the name under which a query is counted: its own, ``*.<parent>`` or ``*``."""
        if self._is_full((source, "queries"), MAX_NAMES):
            known = self._groups[source, "queries"]
            return next((each for each in (name, f"*.{name.partition('.')[2]}") if each in known), "*")
        parent = name.partition(".")[2]
        if "." in parent and not self._admit((source, "below", parent), name, MAX_SIBLINGS):
            name = f"*.{parent}"
        self._admit((source, "queries"), name, MAX_NAMES)
        return name

    def limit_destination(self, source: Hashable, peer: P) -> P:
        """Return a destination as it is recorded: unchanged, as an example, or without names."""
        if not peer.names or peer.has_more_addresses:
            return peer
        if not self._admit((source, "names"), peer.names, MAX_NAMES):
            return replace(peer, names=())
        fits = self._admit((source, peer.names), peer.address, MAX_ADDRESSES)
        return peer if fits else replace(peer, has_more_addresses=True)

    def _is_full(self, group: Hashable, limit: int) -> bool:
        return len(self._groups.get(group, ())) >= limit

    def _admit(self, group: Hashable, value: Hashable, limit: int) -> bool:
        values = self._groups.setdefault(group, set())
        if value not in values and len(values) < limit:
            values.add(value)
            self.size += 1
        return value in values
