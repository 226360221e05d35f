"""Checks the size of an etcd transaction before it is sent.

The error can then state the sizes, and a dry run reports it too. etcd does not reveal its limits,
so they come from Cilia's settings.
"""

from dataclasses import dataclass
from typing import Any, Final

from cilia.store.kvstore.config import EtcdConfig
from cilia.store.kvstore.errors import TransactionTooLarge

GROUP_OPERATIONS: Final = 128
"""Maximum operations in a batch of transactions, if etcd allows that many. More save no fsync."""
GROUP_BYTES: Final = 1_000_000
"""Maximum size of a batch of transactions, if etcd allows that much."""
ENVELOPE_BYTES: Final = 512
"""Allowance for the IDs and the user name that etcd adds to a transaction before it checks the size
(server/etcdserver/v3_server.go).
"""


@dataclass(frozen=True, slots=True)
class Limits:
    """Size limits of one transaction."""

    operations: int
    """Maximum number of conditions, and of operations in one branch.

    For nested transactions, etcd counts their number plus the length of their longest list.
    """
    size_bytes: int
    """Maximum size on the wire."""

    @classmethod
    def of(cls, config: EtcdConfig) -> "Limits":
        """Return the limits that the settings specify."""
        return cls(config.max_txn_ops, config.max_request_bytes - ENVELOPE_BYTES)

    @property
    def group(self) -> "Limits":
        """The limits of a batch of transactions. A larger transaction is sent alone."""
        return Limits(min(self.operations, GROUP_OPERATIONS), min(self.size_bytes, GROUP_BYTES))

    def check(self, request: Any) -> None:
        """Check that a TxnRequest is within the limits.

        Raises:
            TransactionTooLarge: The request has too many operations or bytes.
        """
        operations = count_operations(request)
        if operations > self.operations:
            raise TransactionTooLarge(f"{operations:,} operations", f"{self.operations:,} (max-txn-ops)")
        size = request.ByteSize()
        if size > self.size_bytes:
            limit = f"{self.size_bytes + ENVELOPE_BYTES:,} (max-request-bytes)"
            raise TransactionTooLarge(f"{size + ENVELOPE_BYTES:,} bytes", limit)


def count_operations(request: Any) -> int:
    """Return the length of a TxnRequest's longest list, which is what etcd counts."""
    return max(len(request.compare), len(request.success), len(request.failure))
