"""Decides on the next change of etcd's members, and on a rebuild. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

VOTERS: Final = 3
DOWN_SECONDS: Final = 30.0
"""A voter that is down for this long is removed, although its pod stays. It then joins again."""
JOIN_SECONDS: Final = 120.0
"""Time for a learner to copy the database."""
SETTLE_SECONDS: Final = 5.0
"""Time for clients to learn of a new voter, for a new pod to appear, or for an election."""
BROKEN_SECONDS: Final = 180.0
"""A quorum that is missing for this long is lost, although its nodes are up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberState:
    """A member of etcd, as the leader sees it."""

    address: str
    is_learner: bool = False
    is_healthy: bool = True
    seconds: float = 0.0
    """Time since its health or its vote changed."""
    is_running: bool = True
    """Its node runs a server pod."""
    is_staying: bool = True
    """That pod is neither terminating nor a rescue pod."""
    is_ready: bool = False
    """That pod's own manager sees a quorum."""
    gone_seconds: float | None = None
    """Time since its Node was deleted, became unreachable or lost its data; otherwise None."""


class Action(StrEnum):
    """A call of etcd's Cluster API."""

    ADD = "add"
    PROMOTE = "promote"
    REMOVE = "remove"


class Change(NamedTuple):
    """One change of the members."""

    action: Action
    address: str
    reason: str


def needs_member(members: Sequence[MemberState], candidates: Sequence[str], replicas: int) -> bool:
    """Return True if etcd should grow. It never grows to two voters, which both must be up."""
    staying = sum(each.is_staying for each in members)
    return staying < (VOTERS if min(staying + len(candidates), replicas) >= VOTERS else 1)


def next_change(members: Sequence[MemberState], candidates: Sequence[str], replicas: int) -> Change | None:
    """Return the next change of a cluster that has a quorum.

    Args:
        candidates: Addresses of the staying server pods without a member, the best one first.
        replicas: Number of server pods that the Deployment should have.
    """
    for each in members:
        patience = SETTLE_SECONDS if not each.is_staying else JOIN_SECONDS if each.is_learner else DOWN_SECONDS
        if (not each.is_healthy or each.is_learner) and each.seconds >= patience:
            return Change(Action.REMOVE, each.address, "it has not joined" if each.is_learner else "it is down")
    if not all(each.is_healthy for each in members):
        return None
    if learner := next((each for each in members if each.is_learner), None):
        return Change(Action.PROMOTE, learner.address, "it has copied the data") if learner.is_staying else None
    if candidates and needs_member(members, candidates, replicas):
        return Change(Action.ADD, candidates[0], "its node runs a server pod")
    return _surplus_voter(members, replicas)


def _surplus_voter(members: Sequence[MemberState], replicas: int) -> Change | None:
    staying = [each for each in members if each.is_staying]
    if not any(each.seconds >= SETTLE_SECONDS for each in staying):
        return None
    if leaving := next((each for each in members if not each.is_staying), None):
        return Change(Action.REMOVE, leaving.address, "its pod is leaving")
    if len(staying) > (VOTERS if replicas >= VOTERS else 1):
        newest = min(staying, key=lambda each: each.seconds)
        return Change(Action.REMOVE, newest.address, f"{replicas} server pods need fewer voters")
    return None


def reason_to_rebuild(
    voters: Sequence[MemberState], *, down_seconds: float, rebuild_seconds: float, is_adopted: bool
) -> str:
    """Return why a cluster without a quorum is lost for good, or nothing if it may return.

    Args:
        down_seconds: Time since the leader saw a quorum.
        is_adopted: The cluster has not run under a manager, so its state may not have been saved.
    """
    if any(each.is_ready for each in voters) or down_seconds < SETTLE_SECONDS:
        return ""
    if is_adopted and not all(each.is_running or each.gone_seconds is not None for each in voters):
        return ""
    gone = [each.address for each in voters if each.gone_seconds is not None and each.gone_seconds >= rebuild_seconds]
    if 2 * len(gone) >= len(voters) and not is_adopted:
        return f"the nodes at {', '.join(gone)} are unreachable or deleted, or have lost their data"
    return (
        f"it has had no quorum for {down_seconds:.0f} s" if down_seconds >= max(BROKEN_SECONDS, rebuild_seconds) else ""
    )
