"""Client for etcd, which stores the cluster's state. Each key is written by one component.

Cilia has its own etcd v3 client, on grpc.aio, because every other Python client that was tested
loses events when etcd fails.
"""

from cilia.store.kvstore.channel import RemoteEtcd
from cilia.store.kvstore.client import Etcd, connect_kvstore
from cilia.store.kvstore.config import EtcdConfig
from cilia.store.kvstore.election import Election
from cilia.store.kvstore.errors import (
    Compacted,
    KvstoreError,
    KvstoreRefused,
    LeaseNotFound,
    LimitsDiffer,
    NotAuthorised,
    OutOfSpace,
    TransactionTooLarge,
)
from cilia.store.kvstore.history import Restored
from cilia.store.kvstore.limits import Limits
from cilia.store.kvstore.operations import (
    Compare,
    Event,
    Op,
    Record,
    Txn,
    TxnResult,
    absent,
    absent_prefix,
    created_at,
    delete,
    delete_prefix,
    get,
    get_prefix,
    present,
    put,
    unchanged,
    unchanged_prefix,
    value_is,
)
from cilia.store.kvstore.replica import Changes, Reset, replicate
from cilia.store.kvstore.restore_detector import RestoreDetector
from cilia.store.kvstore.watch import Batch

__all__ = [
    "Batch",
    "Changes",
    "Compacted",
    "Compare",
    "Election",
    "Etcd",
    "EtcdConfig",
    "Event",
    "KvstoreError",
    "KvstoreRefused",
    "LeaseNotFound",
    "Limits",
    "LimitsDiffer",
    "NotAuthorised",
    "Op",
    "OutOfSpace",
    "Record",
    "RemoteEtcd",
    "Reset",
    "RestoreDetector",
    "Restored",
    "TransactionTooLarge",
    "Txn",
    "TxnResult",
    "absent",
    "absent_prefix",
    "connect_kvstore",
    "created_at",
    "delete",
    "delete_prefix",
    "get",
    "get_prefix",
    "present",
    "put",
    "replicate",
    "unchanged",
    "unchanged_prefix",
    "value_is",
]
