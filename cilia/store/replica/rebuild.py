"""Begins the recovery of an etcd that was rebuilt or restored while no component was connected.

Such a recovery needs no admin, because it goes on without the nodes that do not respond
(docs/internals/recovery.md).
"""

from functools import partial
from typing import Final

from cilia.contracts.keys import Keys
from cilia.contracts.principals import Role
from cilia.store.kvstore import Etcd, Op, Txn, delete_prefix
from cilia.store.replica.marks import Marks, Step, put_mark, start_id

HISTORY_STEP: Final = 10
"""Distance to the last known history. A cut-off control plane may have begun those in between."""


async def read_history(etcd: Etcd, keys: Keys) -> int:
    """Return the number of etcd's current history.

    Raises:
        Unavailable: etcd does not respond.
    """
    return Marks(keys, (await etcd.range(keys.histories))[0]).history


async def begin_recovery(etcd: Etcd, keys: Keys, *, after_history: int, has_saved_state: bool) -> int:
    """Begin a new history with a recovery, and return its number. Repeating this changes nothing.

    Args:
        after_history: The last known history of the previous etcd, or 0. If an agent has seen a
            much later one, the components move the recovery past that.
        has_saved_state: etcd has the policies that users applied or synced from directories.

    Raises:
        Unavailable: etcd does not respond.
    """
    marks = Marks(keys, (await etcd.range(keys.histories))[0])
    cluster_id = str(etcd.seen_cluster_id)
    if marks.has_ever(Step.REBUILT, cluster_id) and marks.history > after_history:
        return marks.history
    history = max(marks.history, after_history) + HISTORY_STEP
    writes = first_marks(keys, history, cluster_id, has_saved_state=has_saved_state)
    # A backup's pods may have ended, and the agent of an absent node cannot correct their rows.
    await etcd.txn(Txn((), (delete_prefix(keys.endpoints), *writes)))
    return history


def first_marks(keys: Keys, history: int, cluster_id: str, *, has_saved_state: bool) -> list[Op]:
    """Return the writes that begin the recovery of the etcd cluster with an ID."""
    mark = partial(put_mark, keys, Role.IPAM, history)
    writes = [mark(Step.HELD), mark(Step.REBUILT, cluster_id), mark(Step.STARTED, start_id(Role.IPAM))]
    if has_saved_state:
        writes.append(mark(Step.SAVED, cluster_id))
    return writes
