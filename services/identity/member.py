"""Rejects writes from a node that is no longer registered, or for pod addresses it does not own.

A node that was declared dead may not know it yet, while another node already has its addresses.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.ids import Incarnation, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Node
from cilia.runtime.errors import NotRegistered
from cilia.store.kvstore import Compare, Op, TxnResult, created_at, get, unchanged
from services.identity.errors import AddressOutsideBlocks

_NODE_DECODER: Final = msgspec.json.Decoder(Node)
_parse_block: Final = lru_cache(maxsize=65_536)(ip_network)


class Blocks(NamedTuple):
    """A node's pod address blocks, with the revision of the node's row (0 if unknown)."""

    revision: Revision = Revision(0)
    cidrs: Sequence[str] = ()

    def first_outside(self, addresses: Sequence[str]) -> str:
        """Return the first address that is outside all blocks, or an empty string."""
        blocks = [_parse_block(cidr) for cidr in self.cidrs]
        outside = (each for each in addresses if not any(ip_address(each) in block for block in blocks))
        return next(outside, "")


@dataclass(slots=True)
class Member:
    """One registration of a node, and the pod addresses that it wants to publish.

    The cached blocks may be stale. The transaction then fails, and reads them for the next attempt.

    Raises:
        NotRegistered: The incarnation is not positive.
    """

    keys: Keys
    node: NodeName
    incarnation: Incarnation
    addresses: Sequence[str] = ()
    known: Blocks = field(default=Blocks())

    def __post_init__(self) -> None:
        if self.incarnation <= 0:  # in etcd, revision 0 would match a missing node
            raise NotRegistered(self.node, self.incarnation)
        if self.known.first_outside(self.addresses):
            self.known = Blocks()

    @property
    def conditions(self) -> tuple[Compare, Compare]:
        """The etcd conditions that the node's registration and blocks are unchanged."""
        key = self.keys.node(self.node)
        return created_at(key, self.incarnation), unchanged(key, self.known.revision)

    @property
    def read(self) -> Op:
        """Read the node's row, for :meth:`update_blocks`."""
        return get(self.keys.node(self.node))

    def update_blocks(self, refused: TxnResult) -> bool:
        """Update the blocks from a failed transaction; return True if the node's row has changed.

        Raises:
            NotRegistered: The node was removed or has re-registered, so a retry cannot succeed.
            AddressOutsideBlocks: An address is outside the node's blocks, so a retry cannot
                succeed.
        """
        row = next((record for record in refused.records if record.key == self.keys.node(self.node)), None)
        if row is None or row.create_revision != self.incarnation:
            raise NotRegistered(self.node, self.incarnation)
        before = self.known.revision
        self.known = Blocks(Revision(row.mod_revision), _NODE_DECODER.decode(row.value).pod_cidrs)
        foreign = self.known.first_outside(self.addresses)
        if foreign:
            raise AddressOutsideBlocks(self.node, foreign, self.known.cidrs)
        return self.known.revision != before
