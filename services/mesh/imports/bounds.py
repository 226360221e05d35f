"""Defines the IP ranges and identities that this cluster accepts from a remote cluster.

These are the ranges that the remote cluster declared when it was connected, minus the pod address
blocks of local nodes.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import msgspec

from cilia.contracts.mesh import Membership
from cilia.runtime.net.spans import Span
from services.mesh.imports.networks import Networks

ADVICE: Final = "if this is intended, reconnect the cluster"
MAX_SHOWN: Final = 120
"""Maximum number of characters of a remote cluster's text that a message quotes."""


def sanitise(words: object) -> str:
    """Sanitise untrusted text for display: truncate it, and replace unprintable characters."""
    text = str(words)
    printable = "".join(each if each.isprintable() else "?" for each in text[:MAX_SHOWN])
    return printable + "..." * (len(text) > MAX_SHOWN)


@dataclass(frozen=True)
class ImportBounds:
    """The limits against which each row is validated. If they change, all rows are revalidated."""

    membership: Membership
    routing: str
    """The routing mode that the remote nodes must use; empty allows any."""
    taken: frozenset[Span] = frozenset()
    """Blocks of local nodes inside the remote networks. Only a misconfiguration causes any."""

    @classmethod
    def of(cls, pinned: Membership, ours: Membership, our_blocks: Iterable[str]) -> "ImportBounds":
        """Return the bounds of a remote cluster; ``our_blocks`` are read only if pools collide."""
        theirs = Networks.from_cidrs((*pinned.pod_networks, *pinned.node_networks))
        collide = any(theirs.overlaps(*Span.of(each)) for each in ours.pod_networks)
        taken = (span for span in map(Span.of, our_blocks if collide else ()) if theirs.overlaps(*span))
        return cls(pinned, pinned.routing or ours.routing, frozenset(taken))

    @cached_property
    def pods(self) -> Networks:
        """Networks of its pods."""
        return Networks.from_cidrs(self.membership.pod_networks)

    @cached_property
    def nodes(self) -> Networks:
        """Networks of its nodes."""
        return Networks.from_cidrs(self.membership.node_networks)

    @cached_property
    def local_networks(self) -> Networks:
        """Networks of ``taken``."""
        return Networks(self.taken)

    def describe_mismatch(self, exported: bytes) -> str:
        """Describe how an exported membership differs from the one stored at connection time.

        The result is empty if they agree. Additional networks do not count as a difference, because
        the rows in them are refused individually.
        """
        try:
            found = msgspec.json.decode(exported, type=Membership)
        except (ValueError, RecursionError) as error:
            return f"failed to decode the record with the remote cluster's name, ID and networks ({sanitise(error)})"
        pinned = self.membership
        for field, was, now in (
            ("version", pinned.version, found.version),
            ("name", pinned.name, found.name),
            ("cluster_id", pinned.numbering.cluster_id, found.numbering.cluster_id),
            ("cluster_id_bits", pinned.numbering.cluster_id_bits, found.numbering.cluster_id_bits),
            ("routing", self.routing or found.routing, found.routing or self.routing),
        ):
            if was != now:
                return f"its {field} is {sanitise(now)}, not {was}; {ADVICE}"
        return ""
