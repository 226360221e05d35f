"""A lock that coordinates recovery after etcd is restored from a backup.

A replica holds the lock while it writes live state, such as nodes and endpoints, back to etcd.
Other components wait for the lock's release. The lock also keeps two replicas from writing at the
same time, which would make most of their transactions fail. It expires if its holder dies or hangs.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, Txn, absent, put
from cilia.store.kvstore.errors import LeaseNotFound

LOCK_SECONDS: Final = 10


@asynccontextmanager
async def try_lock(etcd: Etcd, key: str) -> AsyncIterator[bool]:
    """Hold the lock during a block; yield false if another replica holds it.

    Raises:
        Unavailable: etcd did not respond in time.
    """
    if await etcd.get(key):
        yield False
        return
    lease = await etcd.grant(LOCK_SECONDS)
    renewal = asyncio.create_task(_renew(etcd, lease))
    try:
        is_held = False
        with suppress(LeaseNotFound):
            is_held = (await etcd.txn(Txn((absent(key),), (put(key, b"", lease),)))).succeeded
        yield is_held
    finally:
        renewal.cancel()
        await asyncio.wait([renewal])
        with suppress(Unavailable):
            await etcd.revoke(lease)


async def _renew(etcd: Etcd, lease: int) -> None:
    with suppress(LeaseNotFound):  # the rows are still worth writing
        while True:
            await asyncio.sleep(LOCK_SECONDS / 5)
            with suppress(Unavailable):
                await etcd.keep_alive(lease)
