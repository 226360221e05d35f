"""Keeps temporary etcd records that give identity labels to node and API server addresses.

Such a record (a *held criterion*) is needed in two cases:

- A new policy selects nodes by label or CIDR. The label or CIDR is recorded before the policy is
  stored, so that the nodes already match when the policy takes effect.
- An API server leaves its EndpointSlice before its connections end. Its address stays recorded for
  a while, so that policies still allow those connections.
"""

from collections.abc import Mapping, Set
from typing import Final

from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.node_addresses import Criterion, CriterionKind, held_keys
from cilia.model.policy.engine.node_criteria import SERVER_KINDS
from cilia.model.policy.engine.rules import parse_prefix

RESERVATION_SECONDS: Final = 60.0
"""Time for which the criteria of a policy that is about to be stored are held."""


def held_key(keys: Keys, criterion: Criterion) -> str:
    """Return the key that holds a criterion."""
    return f"{held_keys(keys)}{criterion.kind}/{criterion.value}"


def read_criterion(kind: str, value: str) -> Criterion:
    """Validate a criterion.

    Raises:
        ValueError: The kind is unknown, or the value is not the prefix that the kind needs.
    """
    if CriterionKind(kind) is not CriterionKind.LABEL and str(parse_prefix(value)) != value:
        raise ValueError(f"{value!r} is not a prefix in its canonical form")
    return Criterion(CriterionKind(kind), value)


class CriteriaExpiry:
    """Timers of the held criteria. A new leader starts all of them again."""

    def __init__(self, linger_seconds: float) -> None:
        self._linger_seconds = linger_seconds
        self._deadlines: dict[tuple[Criterion, Revision], float] = {}

    def expired(
        self, held: Mapping[Criterion, Revision], servers: Set[Criterion], now: float
    ) -> list[tuple[Criterion, Revision]]:
        """Return the held criteria to delete, given the current API servers.

        While Kubernetes lists no server, the addresses of its last list do not expire.
        """
        has_list = any(kind is CriterionKind.LISTED_SERVER for kind, _ in servers)
        before, self._deadlines = self._deadlines, {}
        for hold in held.items():
            kind = hold[0].kind
            if hold[0] not in servers and (has_list or hold in before or kind is not CriterionKind.LISTED_SERVER):
                seconds = self._linger_seconds if kind in SERVER_KINDS else RESERVATION_SECONDS
                self._deadlines[hold] = before.get(hold, now + seconds)
        return [hold for hold, deadline in self._deadlines.items() if deadline <= now]
