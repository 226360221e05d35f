"""Plans a soak's rounds from a seed. A *lap* has one round for each kind of fault."""

from collections.abc import Iterator, Sequence
from itertools import count, cycle
from random import Random
from typing import NamedTuple

KILLING_LAPS = 2
"""Later laps restart only NATS, etcd and node2's processes, so that other leaks can add up."""


class Round(NamedTuple):
    lap: int
    fault: str
    change: str
    seed: int

    @property
    def shares_rules(self) -> bool:
        """Whether resolved policy has the shared form."""
        return self.lap != 1

    @property
    def kills_any(self) -> bool:
        return self.lap < KILLING_LAPS


def plan_rounds(seed: int, faults: Sequence[str], changes: Sequence[str]) -> Iterator[Round]:
    """Yield rounds without end. Each combines a fault with a change."""
    random = Random(seed)
    for lap in count():
        pairs = zip(random.sample(faults, len(faults)), cycle(random.sample(changes, len(changes))))
        for fault, change in pairs:
            yield Round(lap, fault, change, random.getrandbits(32))
