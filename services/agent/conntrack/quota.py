"""Maintains the per-endpoint conntrack quotas and their usage counts.

The BPF programs count the entries that they create (bpf/maps/quota.h). A sweep counts the entries
that existed at its start and those that it removes, so every sweep corrects earlier counting
errors.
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
from cilia.datapath.clock import TICKS_PER_SECOND
from cilia.datapath.objects import LoadedObject

FAMILIES: Final[tuple[MapLayout[Any, CtEntry], ...]] = (maps.CT4, maps.CT6)
WORD_BYTES: Final = 4
WRAP: Final = 1 << 32
WHOLE: Final = 256
"""``share`` counts parts of it."""
HELD_BACK: Final = 2 * TableLimit.HELD_BACK
"""Slots that are left free for each CPU: it holds some back from the others, and needs one more to
replace an entry.
"""
LEASE_SWEEPS: Final = 4
"""Sweeps that may be missing before the programs take the agent to be away."""


def share_of(entry: CtEntry, family: int) -> int:
    """Return the index of what a flow is charged to."""
    return entry.endpoint % FlowShareLimit.ENDPOINTS * 4 + entry.is_outgoing * 2 + family


def endpoint_of(share: int) -> int:
    """Return the id of an endpoint, modulo FLOW_SHARE_ENDPOINTS."""
    return share // 4


def fair_share(held: Collection[int], capacity: int, part: int) -> int:
    """Return the flows that each of those who ask for more than that can hold side by side.

    It is what they come to by themselves, since each may hold ``part`` / WHOLE of what is free.

    Args:
        held: Flows that each share holds.
    """
    free, greedy = capacity, len(held)
    for flows in sorted(held):
        if flows * (WHOLE + part * greedy) > part * free:
            break
        free, greedy = free - flows, greedy - 1
    return part * free // (WHOLE + part * greedy)


def answered_share(total: int, fair: int, capacity: int, part: int) -> int:
    """Return the answered flows that one share may keep.

    Who got them while quotas held keeps them, whoever comes after: nobody gets more than a single
    one may hold then, and together they never fill the table. Beyond that they go if nobody else
    could have a fair share.

    Args:
        total: Flows that all shares hold.
        fair: What :func:`fair_share` gives for them.
    """
    if total >= capacity:
        return fair
    return fair_share((capacity,), capacity, part) if total + fair > capacity else capacity


@dataclass(frozen=True, slots=True)
class Allowance:
    """Flows that a share which holds more may keep.

    Attributes:
        flows: All together, as far as nobody answered them.
        answered: All together, where somebody did.
    """

    flows: int
    answered: int


@dataclass(slots=True)
class SweepTally:
    """Flows that one sweep found and removed, by share.

    Attributes:
        number: The sweep's; flows that were created since it began have it.
        created: What the programs had created when it began.
        allowances: What those may keep who hold more than is fair.
    """

    number: int
    created: dict[int, int]
    totals: tuple[int, int]
    allowances: Mapping[int, Allowance] = field(default_factory=dict)
    found: Counter[int] = field(default_factory=Counter)
    removed: Counter[int] = field(default_factory=Counter)

    def exceeds(self, share: int, is_answered: bool) -> bool:
        """Tell whether a flow has to go for others to have room."""
        allowance = self.allowances[share]
        kept = self.found[share] - self.removed[share]
        return kept >= (allowance.answered if is_answered else allowance.flows)

    def note(self, share: int, entry: CtEntry, *, is_dead: bool) -> None:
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
            share: Part of the free entries that one endpoint may hold, 0..1.
        """
        self._account, self._shares = objects.array(maps.FLOW_ACCOUNT), objects.array(maps.FLOW_SHARES)
        self._part = max(1, round(share * WHOLE))
        self._capacity = [0, 0]
        for family, layout in enumerate(FAMILIES):
            entries = objects.max_entries(layout.name)
            self._capacity[family] = entries - min(HELD_BACK * (os.cpu_count() or 1), entries // 8)
            self._store(FlowAccountOffset.CAPACITY, self._capacity[family], family)
        self._store(FlowAccountOffset.SHARE, self._part)
        self.expect_sweeps(sweep_seconds)
        self.crowded: frozenset[int] = frozenset()
        """Shares that were taken, or nearly so, when the latest sweep ended."""
        self._allowances: dict[int, Allowance] = {}

    def close(self) -> None:
        """Give maps and memory back."""
        self._account.close()
        self._shares.close()

    def expect_sweeps(self, seconds: float) -> None:
        """Have quotas hold for as long as a few sweeps take that are so far apart."""
        self._store(FlowAccountOffset.LEASE, int(LEASE_SWEEPS * (seconds + 1) * TICKS_PER_SECOND))

    def begin(self) -> SweepTally:
        """Begin a sweep.

        What was created is read before the programs learn of the sweep. A flow that begins in
        between counts twice until the next one; the other way round it would not count at all, and
        a flood would fill the tables through this gap.
        """
        totals = self._load(FlowAccountOffset.CREATED), self._load(FlowAccountOffset.CREATED, 1)
        shares = memoryview(self._shares.copy())
        number = (self._load(FlowAccountOffset.SWEEP) + 1) % WRAP
        self._store(FlowAccountOffset.SWEEP, number)
        words, used = shares.cast("I"), compress(count(), shares.cast("Q"))
        created = {share: words[2 * share] for share in used}
        return SweepTally(number, created, totals, self._allowances)

    def end(self, tally: SweepTally, now_ticks: int) -> None:
        """Tell the programs what a sweep has found: all that is held but what they create since."""
        for share in tally.created.keys() | tally.found.keys() | tally.removed.keys():
            removed = tally.created.get(share, 0) - tally.found[share] + tally.removed[share]
            self._shares.store_u32(share, removed % WRAP, FlowShareOffset.REMOVED)
        for family, created in enumerate(tally.totals):
            found, removed = (
                sum(flows for share, flows in counts.items() if share % 2 == family)
                for counts in (tally.found, tally.removed)
            )
            self._store(FlowAccountOffset.REMOVED, (created - found + removed) % WRAP, family)
        self._store(FlowAccountOffset.LAST_SWEPT, now_ticks)
        self._judge({share: self.held(share) for share in tally.found})

    def take_pressure(self) -> bool:
        """Tell whether an endpoint has come near its share since the last call."""
        is_pressed = self._load(FlowAccountOffset.IS_PRESSED) > 0
        if is_pressed:
            self._store(FlowAccountOffset.IS_PRESSED, 0)
        return is_pressed

    def held(self, share: int) -> int:
        """Return the flows that are charged to a share."""
        created = self._shares.load_u32(share, FlowShareOffset.CREATED)
        return (created - self._shares.load_u32(share, FlowShareOffset.REMOVED)) % WRAP

    def _judge(self, held: Mapping[int, int]) -> None:
        """Find who holds much, and what those may keep who hold more than is fair: they got it when
        nothing was limited, or others less. What somebody answered goes a sweep later than the
        rest, if at all.
        """
        crowded, allowances = set[int](), {}
        for family, capacity in enumerate(self._capacity):
            shares = {share: flows for share, flows in held.items() if share % 2 == family}
            fair = fair_share(shares.values(), capacity, self._part)
            answered = answered_share(sum(shares.values()), fair, capacity, self._part)
            for share, flows in shares.items():
                if flows * 8 >= fair * 7:
                    crowded.add(share)
                if flows > fair:
                    allowances[share] = Allowance(fair, answered if share in self._allowances else capacity)
        self.crowded, self._allowances = frozenset(crowded), allowances

    def _load(self, member: FlowAccountOffset, family: int = 0) -> int:
        return self._account.load_u32(0, member + WORD_BYTES * family)

    def _store(self, member: FlowAccountOffset, value: int, family: int = 0) -> None:
        self._account.store_u32(0, value, member + WORD_BYTES * family)
