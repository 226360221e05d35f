"""Maintains the quotas that limit how many conntrack entries each endpoint can use.

An endpoint has one quota (``share`` in the code) per IP family and direction. The BPF programs
count the entries that they create (bpf/maps/quota.h). Each garbage collection sweep recounts the
existing entries and subtracts those that it removes, which corrects earlier counting errors.
"""

import os
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from itertools import compress, count
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout
from cilia.abi.enums import FlowShareLimit, TableLimit
from cilia.abi.offsets import FlowAccountOffset, FlowShareOffset
from cilia.abi.structs import CtEntry
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from cilia.kernel.datapath.objects import LoadedObject

FAMILIES: Final[tuple[MapLayout[Any, CtEntry], ...]] = (maps.CT4, maps.CT6)
WORD_BYTES: Final = 4
COUNTER_MODULUS: Final = 1 << 32
FRACTION_DENOMINATOR: Final = 256
"""Denominator of the fraction of free entries that one quota may use."""
RESERVED_PER_CPU: Final = 2 * TableLimit.HELD_BACK
"""Map slots left free per CPU. Each CPU caches some free slots, and needs one more to replace an
entry.
"""
LEASE_SWEEPS: Final = 4
"""Number of missed sweeps after which the BPF programs assume that the agent is down."""


def quota_index(entry: CtEntry, family: int) -> int:
    """Return the index of the quota that a flow counts against."""
    return entry.endpoint % FlowShareLimit.ENDPOINTS * 4 + entry.is_outgoing * 2 + family


def endpoint_of(share: int) -> int:
    """Return the ID of a quota's endpoint, modulo FLOW_SHARE_ENDPOINTS."""
    return share // 4


def fair_share(held: Collection[int], capacity: int, part: int) -> int:
    """Return the number of flows per quota when all heavy users compete for the table.

    Usage converges to this value, because each quota may use ``part`` / WHOLE of the free entries.

    Args:
        held: The current number of flows of each quota.
    """
    free, greedy = capacity, len(held)
    for flows in sorted(held):
        if flows * (FRACTION_DENOMINATOR + part * greedy) > part * free:
            break
        free, greedy = free - flows, greedy - 1
    return part * free // (FRACTION_DENOMINATOR + part * greedy)


def established_limit(total: int, fair: int, capacity: int, part: int) -> int:
    """Return how many established flows one quota may keep.

    Flows that were admitted while quotas were enforced are never evicted for later endpoints. They
    cannot exceed the limit of a sole user, and together they cannot fill the table. Flows beyond
    that are evicted if another endpoint could not get its fair share.

    Args:
        total: The number of flows of all quotas.
        fair: The result of :func:`fair_share` for those flows.
    """
    if total >= capacity:
        return fair
    return fair_share((capacity,), capacity, part) if total + fair > capacity else capacity


@dataclass(frozen=True, slots=True)
class TrimLimits:
    """The limits to which a sweep trims a quota that exceeds its fair share.

    Attributes:
        flows: Once this many flows are kept, further flows without a reply are evicted.
        answered: Once this many flows are kept, established flows are evicted too.
    """

    flows: int
    answered: int


@dataclass(slots=True)
class SweepTally:
    """The numbers of flows that one sweep found and removed, by quota.

    Attributes:
        number: The sweep's sequence number. Flows created since its start carry this number.
        created: The BPF programs' counts of created flows at the start of the sweep.
        allowances: The limits of the quotas that exceed their fair share.
    """

    number: int
    created: dict[int, int]
    totals: tuple[int, int]
    allowances: Mapping[int, TrimLimits] = field(default_factory=dict)
    found: Counter[int] = field(default_factory=Counter)
    removed: Counter[int] = field(default_factory=Counter)

    def should_evict(self, share: int, is_answered: bool) -> bool:
        """Return True if a flow must be evicted to make space for other endpoints."""
        allowance = self.allowances[share]
        kept = self.found[share] - self.removed[share]
        return kept >= (allowance.answered if is_answered else allowance.flows)

    def count_flow(self, share: int, entry: CtEntry, *, is_dead: bool) -> None:
        """Count a flow."""
        if entry.born != self.number:
            self.found[share] += 1
        if is_dead:
            self.removed[share] += 1


class FlowQuota:
    """The maps cilia_flow_shares and cilia_flow_account."""

    def __init__(self, objects: LoadedObject, *, share: float, sweep_seconds: float) -> None:
        """Set the limits.

        Args:
            share: Fraction of the free entries that one endpoint may use, from 0 to 1.
        """
        self._account, self._shares = objects.array(maps.FLOW_ACCOUNT), objects.array(maps.FLOW_SHARES)
        self._part = max(1, round(share * FRACTION_DENOMINATOR))
        self._capacity = [0, 0]
        for family, layout in enumerate(FAMILIES):
            entries = objects.max_entries(layout.name)
            self._capacity[family] = entries - min(RESERVED_PER_CPU * (os.cpu_count() or 1), entries // 8)
            self._store(FlowAccountOffset.CAPACITY, self._capacity[family], family)
        self._store(FlowAccountOffset.SHARE, self._part)
        self.set_sweep_interval(sweep_seconds)
        self.crowded: frozenset[int] = frozenset()
        """Quotas that were exhausted, or nearly so, when the latest sweep ended."""
        self.pressed: frozenset[int] = frozenset()
        """The same before the sweep had removed anything. Under a flood, it removes most flows."""
        self._allowances: dict[int, TrimLimits] = {}

    def close(self) -> None:
        """Close and unmap the maps."""
        self._account.close()
        self._shares.close()

    def set_sweep_interval(self, seconds: float) -> None:
        """Set the sweep interval. Quotas lapse after LEASE_SWEEPS intervals without a sweep."""
        self._store(FlowAccountOffset.LEASE, int(LEASE_SWEEPS * (seconds + 1) * TICKS_PER_SECOND))

    def begin_sweep(self) -> SweepTally:
        """Begin a sweep.

        The creation counters are read before the BPF programs see the new sweep number. A flow that
        starts in between is counted twice until the next sweep. In the opposite order it would not
        be counted at all, and a flood could fill the tables through that gap.
        """
        totals = self._load(FlowAccountOffset.CREATED), self._load(FlowAccountOffset.CREATED, 1)
        shares = memoryview(self._shares.copy())
        number = (self._load(FlowAccountOffset.SWEEP) + 1) % COUNTER_MODULUS
        self._store(FlowAccountOffset.SWEEP, number)
        words, used = shares.cast("I"), compress(count(), shares.cast("Q"))
        created = {share: words[2 * share] for share in used}
        return SweepTally(number, created, totals, self._allowances)

    def end_sweep(self, tally: SweepTally, now_ticks: int) -> None:
        """Set each quota's usage to the sweep's count plus the flows created since the sweep
        began.
        """
        for share in tally.created.keys() | tally.found.keys() | tally.removed.keys():
            removed = tally.created.get(share, 0) - tally.found[share] + tally.removed[share]
            self._shares.store_u32(share, removed % COUNTER_MODULUS, FlowShareOffset.REMOVED)
        for family, created in enumerate(tally.totals):
            found, removed = (
                sum(flows for share, flows in counts.items() if share % 2 == family)
                for counts in (tally.found, tally.removed)
            )
            self._store(FlowAccountOffset.REMOVED, (created - found + removed) % COUNTER_MODULUS, family)
        self._store(FlowAccountOffset.LAST_SWEPT, now_ticks)
        held = {share: self.flow_count(share) for share in tally.found}
        self.pressed, _ = self._find_limits({share: flows + tally.removed[share] for share, flows in held.items()})
        self.crowded, self._allowances = self._find_limits(held)

    def take_pressure(self) -> bool:
        """Return True if an endpoint has come near its quota since the last call."""
        is_pressed = self._load(FlowAccountOffset.IS_PRESSED) > 0
        if is_pressed:
            self._store(FlowAccountOffset.IS_PRESSED, 0)
        return is_pressed

    def flow_count(self, share: int) -> int:
        """Return the number of flows that count against a quota."""
        created = self._shares.load_u32(share, FlowShareOffset.CREATED)
        return (created - self._shares.load_u32(share, FlowShareOffset.REMOVED)) % COUNTER_MODULUS

    def _find_limits(self, held: Mapping[int, int]) -> tuple[frozenset[int], dict[int, TrimLimits]]:
        """Return the nearly exhausted quotas, and limits for those above their fair share.

        A quota can exceed its fair share if it filled while quotas were not enforced, or while
        other endpoints used less. Established flows are evicted one sweep later than the rest, if
        at all.
        """
        crowded, allowances = set[int](), {}
        for family, capacity in enumerate(self._capacity):
            shares = {share: flows for share, flows in held.items() if share % 2 == family}
            fair = fair_share(shares.values(), capacity, self._part)
            answered = established_limit(sum(shares.values()), fair, capacity, self._part)
            for share, flows in shares.items():
                if flows * 8 >= fair * 7:
                    crowded.add(share)
                if flows > fair:
                    allowances[share] = TrimLimits(fair, answered if share in self._allowances else capacity)
        return frozenset(crowded), allowances

    def _load(self, member: FlowAccountOffset, family: int = 0) -> int:
        return self._account.load_u32(0, member + WORD_BYTES * family)

    def _store(self, member: FlowAccountOffset, value: int, family: int = 0) -> None:
        self._account.store_u32(0, value, member + WORD_BYTES * family)
