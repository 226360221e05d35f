"""The ranges that a remote cluster may use: its claims at connection time, minus local ranges."""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import msgspec

from cilia.contracts.mesh import Membership
from cilia.net.spans import Span
from services.mesh.imports.networks import Networks

ADVICE: Final = "if this is intended, reconnect the cluster"
MAX_SHOWN: Final = 120
"""Characters of a stranger's words that are repeated."""


def shown(words: object) -> str:
    """Return a stranger's words as they may be shown: short, on one line, without escapes."""
    text = str(words)
    printable = "".join(each if each.isprintable() else "?" for each in text[:MAX_SHOWN])
    return printable + "..." * (len(text) > MAX_SHOWN)


@dataclass(frozen=True)
class Bounds:
    """All that a row is held against by itself; if they change, all rows are looked at again."""

    membership: Membership
    routing: str
    """Routing that its nodes must have; empty: any."""
    taken: frozenset[Span] = frozenset()
    """Blocks of our own nodes within its networks: there are none unless somebody erred."""

    @classmethod
    def of(cls, pinned: Membership, ours: Membership, our_blocks: Iterable[str]) -> "Bounds":
        """Return the bounds of a remote cluster; ``our_blocks`` are read only if pools collide."""
        theirs = Networks.of((*pinned.pod_networks, *pinned.node_networks))
        collide = any(theirs.overlaps(*Span.of(each)) for each in ours.pod_networks)
        taken = (span for span in map(Span.of, our_blocks if collide else ()) if theirs.overlaps(*span))
        return cls(pinned, pinned.routing or ours.routing, frozenset(taken))

    @cached_property
    def pods(self) -> Networks:
        """Networks of its pods."""
        return Networks.of(self.membership.pod_networks)

    @cached_property
    def nodes(self) -> Networks:
        """Networks of its nodes."""
        return Networks.of(self.membership.node_networks)

    @cached_property
    def ours(self) -> Networks:
        """Networks of ``taken``."""
        return Networks(self.taken)

    def contradiction(self, exported: bytes) -> str:
        """Return how an exported membership contradicts the pinned one; empty: it doesn't.

        Further networks are no contradiction: the rows in them are refused, one by one.
        """
        try:
            found = msgspec.json.decode(exported, type=Membership)
        except (ValueError, RecursionError) as error:
            return f"failed to decode its membership record ({shown(error)})"
        pinned = self.membership
        for field, was, now in (
            ("version", pinned.version, found.version),
            ("name", pinned.name, found.name),
            ("cluster_id", pinned.numbering.cluster_id, found.numbering.cluster_id),
            ("cluster_id_bits", pinned.numbering.cluster_id_bits, found.numbering.cluster_id_bits),
            ("routing", self.routing or found.routing, found.routing or self.routing),
        ):
            if was != now:
                return f"its {field} is {shown(now)}, not {was}; {ADVICE}"
        return ""
