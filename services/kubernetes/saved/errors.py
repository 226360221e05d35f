"""Errors of the saved state."""

from cilia.runtime.errors import Failure
from cilia.store.kvstore import KvstoreError


class CopyDamaged(Failure):
    """The Secrets do not contain a complete copy that this release can read."""


class EtcdEmptied(KvstoreError):
    """etcd has lost its keys within an epoch, so its contents must not replace the saved state."""

    def __init__(self) -> None:
        super().__init__(
            "etcd has lost its keys, so the saved state stays as it is; "
            "restore a backup, or delete the Secret cilia-saved to save what etcd has"
        )
