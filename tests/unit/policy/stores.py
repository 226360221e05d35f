"""Policy stores for tests without nodes, which skip capacity checks and CIDR identity
allocation.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from cilia.contracts.keys import Keys
from cilia.contracts.policies import NodeForecast
from cilia.store.kvstore import Etcd
from services.policy.changes.store import Store
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.stored import StoredPolicy


@dataclass(frozen=True, slots=True)
class Admitted:
    """Admission of every change, with a record of those that were withdrawn or only forecast."""

    withdrawn: list[DesiredPolicies] = field(default_factory=list)
    forecasts: list[DesiredPolicies] = field(default_factory=list)

    async def admit(self, desired: DesiredPolicies) -> tuple[NodeForecast, ...]:
        return ()

    async def forecast(self, desired: DesiredPolicies) -> tuple[NodeForecast, ...]:
        self.forecasts.append(desired)
        return ()

    def allowing_overflow(self) -> "Admitted":
        return self

    def withdraw(self, desired: DesiredPolicies) -> None:
        self.withdrawn.append(desired)


async def reserve_nothing(_: Iterable[str]) -> None:
    """Let policies name prefixes without an identity."""


async def none_listed(_: DesiredPolicies) -> Iterable[str]:
    return ()


def store_in(etcd: Etcd, keys: Keys, known: Mapping[str, StoredPolicy] | None = None) -> Store:
    """Return a store that knows nothing, or ``known``."""
    return Store(etcd, keys, Admitted(), reserve_nothing, known or {}, none_listed)
