"""Decides which nodes, identities, endpoints and backends of a remote cluster to accept. No I/O.

:mod:`.rows` validates each record on its own. This module checks the rules that involve other
records. An endpoint needs a known identity, and an address within its node's blocks. A node needs
unique addresses. The cluster must stay within its quota. After a change, only the records that
depend on it are checked again.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Iterable, Mapping, Set
from itertools import islice
from typing import TypeAlias

from cilia.contracts.mesh_service import Counts
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import Span
from services.mesh.imports.bounds import ImportBounds, sanitise
from services.mesh.imports.quota import COUNTED_KINDS, Quota, memory_cost
from services.mesh.imports.rows import Candidate, Kind, Refusal, kind_of, read_row, without_addresses

Rows: TypeAlias = dict[str, bytes | None]
"""Values by key; None marks a removed row."""


class NodeAddresses:
    """Tracks the cluster that owns each node address.

    Such conflicts are possible because clusters may share a node network.

    The local cluster always wins a conflict. Between remote clusters, the first claim wins.

    Args:
        on_change: Called with each address that the local cluster has gained, or that was released.
    """

    def __init__(self, on_change: Callable[[int], None]) -> None:
        self._on_change = on_change
        self._ours: Set[int] = frozenset()
        self._owners: dict[int, str] = {}
        self._claims: Counter[int] = Counter()

    def set_local(self, addresses: Set[int]) -> None:
        """Replace the addresses of the local nodes."""
        changed, self._ours = self._ours ^ addresses, addresses
        for address in changed:
            self._on_change(address)

    def is_contested(self, cluster: str, address: int) -> bool:
        """Return True if an address belongs to a cluster other than ``cluster``."""
        return address in self._ours or self._owners.get(address, cluster) != cluster

    def claim(self, cluster: str, addresses: Iterable[int]) -> None:
        """Give uncontested addresses to a cluster, until each claim is released."""
        for address in addresses:
            self._owners[address] = cluster
            self._claims[address] += 1

    def release(self, addresses: Iterable[int]) -> None:
        """End one claim to each address."""
        for address in addresses:
            self._claims[address] -= 1
            if not self._claims[address]:
                del self._claims[address], self._owners[address]
                self._on_change(address)


class Admission:
    """Rows of one cluster: each is admitted or refused."""

    def __init__(self, bounds: ImportBounds, quota: Quota, addresses: NodeAddresses) -> None:
        self._bounds = bounds
        self._cluster = bounds.membership.name
        self._quota = quota
        self._all_addresses = addresses
        self._weights: dict[str, int] = {}
        self._candidates: dict[str, Candidate] = {}
        self._dependents: dict[Hashable, set[str]] = {}
        self._suspects: dict[Kind, set[str]] = {kind: set() for kind in Kind}
        self._over_quota: dict[Kind, OrderedDict[str, Candidate]] = {kind: OrderedDict() for kind in Kind}
        self._blocks: dict[Span, str] = {}
        self._addresses: Counter[int] = Counter()
        self.admitted: dict[str, Candidate] = {}
        self.refused: dict[str, str] = {}
        """The reason why each refused row was refused, by key."""
        self.held_bytes = 0
        """The estimated memory of all received rows, including refused rows."""
        self.judged = 0
        """The total number of row evaluations."""

    @property
    def offered(self) -> Iterable[str]:
        """The keys of all received rows, including refused rows."""
        return self._weights

    @property
    def counts(self) -> Counts:
        """The number of admitted rows of each kind."""
        return Counts(*(self._quota.used[kind] for kind in COUNTED_KINDS))

    def refusals(self, limit: int) -> tuple[str, ...]:
        """Describe up to ``limit`` refused rows, with their reasons."""
        return tuple(f"{sanitise(key)}: {reason}" for key, reason in islice(self.refused.items(), limit))

    def recheck_address(self, address: int) -> bool:
        """Mark the rows that depend on a node address for re-evaluation; return True if any
        does.
        """
        self._mark_dependents([address])
        return address in self._dependents

    def close(self) -> None:
        """Release the addresses of this cluster's nodes."""
        self._all_addresses.release(self._addresses.elements())
        self._addresses.clear()

    def apply_changes(self, rows: Mapping[str, bytes | None]) -> Steps[Rows]:
        """Apply an export's changes up to one revision; return the changes of the admitted rows."""
        for key, value in rows.items():
            if (kind := kind_of(key)) is not None:
                self._receive_row(kind, key, value)
            yield
        before: Rows = {}
        while (kind := self._next_kind()) is not None:
            yield from self._evaluate_marked(kind, before)
        after = {key: row.value if (row := self.admitted.get(key)) else None for key in before}
        return {key: value for key, value in after.items() if value != before[key]}

    def _receive_row(self, kind: Kind, key: str, value: bytes | None) -> None:
        self.held_bytes -= self._weights.pop(key, 0)
        row = None
        if value is not None:
            self._weights[key] = memory_cost(key, value)
            self.held_bytes += self._weights[key]
            row = read_row(self._bounds, key, value)
        previous = self._candidates.get(key)
        if previous is not None and row == previous:
            return
        self.refused.pop(key, None)
        for need in _dependencies(kind, self._candidates.pop(key)) if previous is not None else ():
            self._dependents[need].remove(key)
            if not self._dependents[need]:
                del self._dependents[need]
        if isinstance(row, Candidate):
            self._candidates[key] = row
            for need in _dependencies(kind, row):
                self._dependents.setdefault(need, set()).add(key)
        elif row is not None:
            self.refused[key] = row.reason
        self._suspects[kind].add(key)

    def _next_kind(self) -> Kind | None:
        """Return the first kind with rows to evaluate, or else with a waiting row that now fits."""
        if (suspected := next((kind for kind in Kind if self._suspects[kind]), None)) is not None:
            return suspected
        for kind, waiting in self._over_quota.items():
            for key, row in islice(waiting.items(), 1):
                if not self._quota.exceeded_limit(kind, key, row):
                    self._suspects[kind].add(key)
                    return kind
        return None

    def _evaluate_marked(self, kind: Kind, before: Rows) -> Steps[None]:
        """Withdraw all marked rows of a kind, and then evaluate them again.

        They are withdrawn together because two rows may have swapped an address or a block.
        Unchanged rows that were admitted go first, so that a new row cannot displace them.
        """
        keys, self._suspects[kind] = self._suspects[kind], set()
        previous: dict[str, Candidate] = {}
        offered = {key: self._candidates[key] for key in keys if key in self._candidates}
        try:
            for key in keys:
                self._over_quota[kind].pop(key, None)
                if key in self.admitted:
                    previous[key] = self._withdraw(kind, key)
                before.setdefault(key, previous[key].value if key in previous else None)
                yield
            for key in sorted(offered, key=lambda key: (key not in previous, previous.get(key) != offered[key], key)):
                self._evaluate(kind, key, offered[key])
                yield
        finally:  # release last, or another cluster could take an address that a node keeps
            if kind is Kind.NODES:
                self._all_addresses.release(each for row in previous.values() for each in row.addresses)
        if kind in (Kind.NODES, Kind.IDENTITIES):
            changed = [key for key in keys if previous.get(key) != self.admitted.get(key)]
            rows = (row for key in changed for row in (previous.get(key), self.admitted.get(key)) if row is not None)
            self._mark_dependents({*changed, *(need for row in rows for need in _dependencies(kind, row))})

    def _mark_dependents(self, needs: Iterable[Hashable]) -> None:
        for need in needs:
            for key in self._dependents.get(need, ()):
                self._suspects[Kind(key.partition("/")[0])].add(key)

    def _evaluate(self, kind: Kind, key: str, offered: Candidate) -> None:
        self.judged += 1
        row = self._verdict(kind, offered)
        if isinstance(row, Refusal):
            self.refused[key] = row.reason
        elif lack := self._quota.exceeded_limit(kind, key, row):
            self.refused[key] = lack
            self._over_quota[kind][key] = row
        else:
            self.refused.pop(key, None)
            self._admit(kind, key, row)

    def _verdict(self, kind: Kind, row: Candidate) -> Candidate | Refusal:
        if kind is Kind.NODES:
            if holder := next((self._blocks[each] for each in row.blocks if each in self._blocks), ""):
                return Refusal(f"one of the node's address blocks belongs to {holder}")
            if any(map(self._is_contested, row.addresses)):
                return without_addresses(row, self._is_contested)
        elif kind is Kind.ENDPOINTS:
            if missing := next((need for need in row.needs if need not in self.admitted), ""):
                return Refusal(f"the endpoint refers to {missing}, which is missing or refused")
            blocks = self.admitted[row.needs[0]].blocks
            if not all(any(first <= each <= last for first, last in blocks) for each in row.addresses):
                return Refusal("the endpoint has an address outside of its node's blocks")
        elif not all(self._addresses[each] for each in row.addresses):
            return Refusal("the backend's address belongs to no pod or node of its cluster")
        return row

    def _is_contested(self, address: int) -> bool:
        return self._all_addresses.is_contested(self._cluster, address)

    def _admit(self, kind: Kind, key: str, row: Candidate) -> None:
        self.admitted[key] = row
        self._quota.add(kind, key, row, 1)
        if kind is Kind.NODES:
            self._blocks.update(dict.fromkeys(row.blocks, key))
            self._addresses.update(row.addresses)
            self._all_addresses.claim(self._cluster, row.addresses)

    def _withdraw(self, kind: Kind, key: str) -> Candidate:
        row = self.admitted.pop(key)
        self._quota.add(kind, key, row, -1)
        if kind is Kind.NODES:
            for block in row.blocks:
                del self._blocks[block]
            for address in row.addresses:
                self._addresses[address] -= 1
                if not self._addresses[address]:
                    del self._addresses[address]
        return row


def _dependencies(kind: Kind, row: Candidate) -> tuple[Hashable, ...]:
    """Return everything that a row's admission depends on, except for the quota."""
    return row.needs if kind is Kind.ENDPOINTS else (*row.addresses, *row.blocks)
