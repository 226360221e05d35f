"""Lets the components that store selectors wait until pods' identities include what those test.

A change is stored only after the pods have their new identities. Otherwise a pod would lose the
traffic that a new rule allows it, and a ``NotIn`` would admit the pod that it is meant to exclude.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.bus import Bus
from cilia.bus.rpc.node_poll import MAX_REASONS, poll_until
from cilia.contracts.identity_service import IDENTITY_PREFIXES, AllocatePrefixes
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.pod_criteria import ANY_CRITERION, PendingPods, PodCriterion, Relabelling, relabelling_key
from cilia.contracts.realisation import Realised
from cilia.runtime.concurrency.deadline import seconds_left
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Etcd

MAX_WAIT_SECONDS: Final = 40.0
"""Enough for the identity component to give up on a node whose agent has just stopped."""
RESERVED_SECONDS: Final = 2.0
"""Part of a request's time that is left for storing the change."""
POLL_SECONDS: Final = 0.1
MIN_READ_SECONDS: Final = 0.5

Pending = Mapping[str, PendingPods]


async def read_relabelling(etcd: Etcd, keys: Keys) -> Relabelling:
    """Return the identity component's record. It rewrites one that is unreadable."""
    record = await etcd.get(relabelling_key(keys))
    try:
        return msgspec.json.decode(record.value, type=Relabelling) if record else Relabelling()
    except ValueError:
        return Relabelling()


def select_pending(record: Relabelling, criteria: Iterable[PodCriterion]) -> Pending:
    """Return those of some criteria that the identities of some pods lack."""
    found = ((text, record.pending.get(text) or record.pending.get(ANY_CRITERION)) for text in map(str, criteria))
    return {text: pods for text, pods in found if pods}


def describe_pending(pending: Pending) -> tuple[str, ...]:
    """Return a sentence for each of the first criteria."""
    return tuple(
        f"the identities of pods on {', '.join(pods.nodes)} do not include {_name(text)} yet; "
        "check the agents and the identity component"
        for text, pods in sorted(pending.items())[:MAX_REASONS]
    )


def _name(text: str) -> str:
    return "all selected labels" if text == ANY_CRITERION else PodCriterion.parse(text).display_name


async def relabel_pods(bus: Bus, etcd: Etcd, keys: Keys, criteria: Collection[PodCriterion]) -> None:
    """Make criteria count, and wait for the pods of all nodes that make progress.

    Raises:
        Refused, Unavailable: The change must not be stored yet.
    """
    if not criteria:
        return
    held = await bus.call(IDENTITY_PREFIXES, AllocatePrefixes((), pod_criteria=tuple(sorted(map(str, criteria)))))
    awaited: Pending = {}

    async def is_done() -> bool:
        nonlocal awaited
        record = await read_relabelling(etcd, keys)
        awaited = {text: pods for text, pods in select_pending(record, criteria).items() if not pods.is_overdue}
        return record.revision >= held.revision and not awaited

    seconds = max(min(MAX_WAIT_SECONDS, seconds_left() - RESERVED_SECONDS), MIN_READ_SECONDS)
    if held.revision and not await finishes_within(seconds, poll_until(is_done, max_delay_seconds=POLL_SECONDS)):
        reasons = describe_pending(awaited) or ("the identity component has not compared the pods with it yet",)
        raise Refused(Problem(ProblemCode.BUSY, f"the change is not stored, so try again: {reasons[0]}"))


async def wait_relabelled(
    progress: Realised, read_pending: Callable[[], Awaitable[Pending]], deadline: float
) -> Realised:
    """Return the result of a wait, which is complete only once no pods are pending.

    Args:
        deadline: On the event loop's clock.
    """
    pending: Pending = {}

    async def is_done() -> bool:
        nonlocal pending
        with suppress(Unavailable):
            return not (pending := await read_pending())
        return False

    seconds = max(deadline - asyncio.get_running_loop().time(), MIN_READ_SECONDS)
    if not progress.complete or await finishes_within(seconds, poll_until(is_done, max_delay_seconds=POLL_SECONDS)):
        return progress
    late = tuple(sorted({node for pods in pending.values() for node in pods.nodes}))
    nodes = tuple(each for each in progress.nodes if each.node not in late)
    return replace(progress, complete=False, nodes=nodes, stragglers=late, reasons=describe_pending(pending))
