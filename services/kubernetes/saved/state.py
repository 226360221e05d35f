"""Copies etcd's irreplaceable keys to Secrets, and fills a new etcd from them."""

import logging
from contextlib import suppress

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.saved_state import DAMAGED, problem_key, reached_key
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, KvstoreError, Op, Txn, absent, put
from cilia.store.replica.marks import Step, put_mark
from services.kubernetes.api.client import Client
from services.kubernetes.api.errors import Conflict, LeadershipLost
from services.kubernetes.saved.errors import CopyDamaged, EtcdEmptied
from services.kubernetes.saved.pages import batches
from services.kubernetes.saved.saver import MARK_WRITER, Saver
from services.kubernetes.saved.secrets import SecretCopy

__all__ = ["EtcdEmptied", "SavedState"]

log = logging.getLogger(__name__)


class SavedState:
    """The saved state of one installation.

    Both methods need etcd's admin, and the epoch that the ConfigMap ``cilia-servers`` names. They
    raise Unavailable or KvstoreError if etcd or the API server fails, and may then be called again.
    """

    def __init__(self, client: Client, *, namespace: str, cluster: str) -> None:
        self._client, self._namespace, self._cluster, self._keys = client, namespace, cluster, Keys(cluster)

    async def save_changes(self, etcd: Etcd, epoch: str) -> None:
        """Replace the saved state with etcd's, and keep it current until cancelled.

        Raises:
            EtcdEmptied: etcd has lost its keys during this epoch. The saved state is unchanged.
        """
        copy, key = SecretCopy(self._client, self._namespace), reached_key(self._keys)
        etcd.is_relaxed = lambda: True  # an idle watch needs only rare probes
        try:
            if await copy.open(epoch) != epoch:  # a first installation, adopted data, or a backup
                await etcd.put(key, msgspec.json.encode(copy.reached))
            elif await etcd.get(key) is None:
                raise EtcdEmptied
            await copy.claim(epoch)
            await Saver(etcd, copy, self._cluster).run()
        except (Conflict, LeadershipLost):  # another manager saves, or the next attempt does
            raise
        except (KvstoreError, Unavailable) as error:
            with suppress(KvstoreError, Unavailable):
                await etcd.put(problem_key(self._keys), str(error).encode())
            raise

    async def write_back(self, etcd: Etcd, epoch: str) -> bool:
        """Fill a new etcd. Once that has succeeded, further calls write nothing to it.

        Returns:
            False if there is no complete copy. A damaged one makes the recovery wait for an admin.
        """
        copy, keys, last = SecretCopy(self._client, self._namespace), self._keys, list[Op]()
        await copy.open(epoch)
        await copy.claim(epoch)
        try:
            records = await copy.read()
        except CopyDamaged as error:
            log.error("failed to read the saved state, so nodes keep their maps; see 'cilia status': %s", error)
            records, last = None, [put_mark(keys, MARK_WRITER, 0, Step.AWAITED, DAMAGED)]
        is_unfilled = (absent(reached_key(keys)),)
        for batch in batches(records or (), etcd.limits.operations):
            await etcd.txn(Txn(is_unfilled, [put(key, value or b"") for key, value in batch]))
        await etcd.txn(Txn(is_unfilled, [*last, put(reached_key(keys), msgspec.json.encode(copy.reached))]))
        return records is not None
