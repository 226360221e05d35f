"""Allocates missing identities for labelled nodes and for the prefixes that policies use.

Prefix identities are normally allocated before a policy is stored. This loop covers etcd restores
and policies that were stored another way. It also immediately allocates identities for new backends
of a Service that a policy names. It runs only on the leader.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from cilia.contracts.identities import Reserved
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Refused, Unavailable
from services.identity.address_labels import has_reserved, is_remote_node_labels
from services.identity.allocator import Allocator
from services.identity.cache import IdentityCache

log = logging.getLogger(__name__)

ROUND_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True)
class Backfill:
    """Allocates missing identities. The supervisor must run ``run``."""

    prefixes: Allocator
    nodes: Allocator
    hosts: Allocator
    cache: IdentityCache
    elected: Callable[[], bool]

    async def run(self) -> None:
        """Check for missing identities periodically. Two overlapping leaders are harmless."""
        is_due = asyncio.Event()
        self.cache.on_listed = is_due.set
        while True:
            await finishes_within(ROUND_SECONDS, is_due.wait())
            is_due.clear()
            if self.elected():
                await self._backfill()

    def allocator_of(self, labels: str) -> Allocator:
        """Return the allocator for the canonical labels of a prefix or a node."""
        if has_reserved(labels, Reserved.HOST):
            return self.hosts
        return self.nodes if is_remote_node_labels(labels) else self.prefixes

    async def _backfill(self) -> None:
        for labels in self.cache.missing_label_sets():
            try:
                identity, _ = await self.allocator_of(labels).reserve(labels)
            except (Refused, Unavailable) as error:
                log.warning("failed to allocate an identity for %s, will retry: %s", labels, error)
                return
            log.info("allocated a missing identity for %s", labels, extra={"identity": identity})
