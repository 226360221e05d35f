"""Records in etcd that the API server has been read completely (docs/internals/recovery.md)."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from cilia.contracts.ids import history_of
from cilia.contracts.keys import Keys
from cilia.contracts.names import node_name
from cilia.contracts.recovery import KUBERNETES, NODE
from cilia.store.replica.barrier import Barrier
from cilia.store.replica.marks import Step
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.node import Node, NodeCondition
from services.kubernetes.term import Term

POLL_SECONDS: Final = 0.1
NODES_SECONDS: Final = 1.0
UNREACHABLE: Final = NodeCondition("Ready", "Unknown")


async def report_import(
    barrier: Barrier, behind: Callable[[], str], passes: Sequence[Callable[[Term], Awaitable[None]]], term: Term
) -> None:
    """Record the API server as a source. In a recovery, first wait until it is imported.

    A new history of etcd always begins a new term, and so runs this function again.

    Args:
        behind: Returns why the watches are out of date, or an empty string.
        passes: Each waits until one kind of state in etcd matches the watches.
    """
    await barrier.wait_for(Step.REGISTERED)  # labels and some rules are accepted only for known nodes
    if barrier.is_recovering:
        while behind():  # noqa: ASYNC110 - the health of the watches has no event
            await asyncio.sleep(POLL_SECONDS)
        for wait_for_pass in passes:
            await wait_for_pass(term)
    await barrier.mark_read(history_of(term.revision), KUBERNETES)
    await asyncio.Event().wait()


async def report_lost_nodes(barrier: Barrier, keys: Keys, nodes: Reflector[Node], term: Term) -> None:
    """Keep the recovery of a rebuilt etcd from waiting for deleted and unreachable Nodes."""
    await nodes.complete.wait()
    await barrier.changed.wait_until(lambda: barrier.is_rebuilt and barrier.is_before(Step.REGISTERED))
    saved = {each.key.removeprefix(keys.nodes) for each in (await term.etcd.range(keys.nodes, keys_only=True))[0]}
    while barrier.is_before(Step.REGISTERED):
        is_lost: dict[str, bool] = dict.fromkeys(saved, True)
        is_lost |= {node_name(key): UNREACHABLE in node.status.conditions for key, node in nodes.objects.items()}
        due = (NODE + name for name in is_lost if is_lost[name] and not barrier.marks.has(Step.RETIRED, NODE + name))
        await asyncio.gather(*(barrier.mark(history_of(term.revision), Step.RETIRED, each) for each in due))
        await asyncio.sleep(NODES_SECONDS)
    await asyncio.Event().wait()
