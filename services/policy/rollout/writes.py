"""Writes versions and assignments, unless another replica has written any since they were read."""

from collections.abc import Iterator

from cilia.store.kvstore import Op, Txn, absent, delete, put, unchanged
from cilia.store.kvstore.limits import Limits
from services.policy.hosts.plan import Writes
from services.policy.resolution.informer import PolicyInformer


async def write_records(informer: PolicyInformer, writes: Writes) -> bool:
    """Write what was just planned from the cache, and wait until the cache has the outcome.

    Returns:
        False after a conflict. Some of the first keys may have been written.

    Raises:
        Unavailable: etcd does not respond, or is being refilled.
    """
    key, head = informer.keys.hosts.head, informer.hosts.stored.head_revision
    await informer.mirror.confirm_complete()
    for operations in _split(writes, informer.etcd.limits.group):
        condition = unchanged(key, head) if head else absent(key)
        outcome = await informer.etcd.txn(Txn((condition,), (*operations, put(key, b""))))
        if not outcome.succeeded:
            await catch_up(informer)
            return False
        head = outcome.revision
    await informer.reach_hosts(head)
    return True


async def catch_up(informer: PolicyInformer) -> None:
    """Wait until the cache has everything that etcd has now."""
    await informer.reach_hosts(await informer.etcd.put(informer.keys.progress(informer.subject), b""))


def _split(writes: Writes, limits: Limits) -> Iterator[list[Op]]:
    batch, size = list[Op](), 0
    for key, value in writes.items():
        added = len(key) + len(value or b"")
        if batch and (len(batch) + 1 >= limits.operations or size + added > limits.size_bytes // 2):
            yield batch
            batch, size = [], 0
        batch.append(delete(key) if value is None else put(key, value))
        size += added
    if batch:
        yield batch
