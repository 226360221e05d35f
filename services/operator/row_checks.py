"""Finds inconsistent pod address blocks and unreadable policies, for the operator's warnings.

The checks run in a thread, and their results are cached.
"""

import asyncio

from cilia.contracts.kinds import KINDS, kinds_of
from cilia.contracts.tables import Node, PolicyObject, Pool
from services.operator.cache import OperatorCache
from services.operator.findings import Found, block_warnings, policy_warnings


class RowChecks:
    """The rows that were checked last, and their findings."""

    def __init__(self) -> None:
        self._pools: dict[str, Pool] = {}
        self._nodes: dict[str, Node] = {}
        self._policies: dict[str, PolicyObject] = {}
        self._of_blocks: Found = {}
        self._of_policies: Found = {}

    async def check_blocks(self, cache: OperatorCache) -> Found:
        """Return the findings about address blocks."""
        if (cache.pools, cache.nodes) != (self._pools, self._nodes):
            pools, nodes = dict(cache.pools), dict(cache.nodes)
            self._of_blocks = await asyncio.to_thread(block_warnings, pools, nodes.values())
            self._pools, self._nodes = pools, nodes
        return self._of_blocks

    async def check_policies(self, cache: OperatorCache) -> Found:
        """Return the findings about policies. Only new and changed policies are parsed."""
        known = kinds_of("policy")
        rows = cache.policies | {key: row for key, row in cache.objects.items() if row.kind in known}
        if rows != self._policies:
            changed = {key: row for key, row in rows.items() if self._policies.get(key) != row}
            kept = {key: text for key, text in self._of_policies.items() if key in rows and key not in changed}
            self._of_policies = {**kept, **await asyncio.to_thread(policy_warnings, changed)}
            self._policies = rows
        unknown = {row.kind for row in cache.objects.values()} - KINDS.keys()
        text = "is a kind of a later release; its stored objects have no effect until you upgrade again"
        return {**self._of_policies, **dict.fromkeys(sorted(unknown), text)}
