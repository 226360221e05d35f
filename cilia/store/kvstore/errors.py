"""Errors of the etcd client.

::

    Unavailable (cilia.runtime.errors)   no endpoint responds in time; a retry may succeed
    +-- OutOfSpace            etcd's database is full, so it rejects writes
    KvstoreError
    +-- Compacted             the requested revision was compacted: read everything again
    +-- LeaseNotFound         the lease has expired or was revoked
    +-- TransactionTooLarge   a transaction has too many operations or bytes
    +-- LimitsDiffer          etcd's transaction limits are lower than Cilia's settings
    +-- NotAuthorised         wrong user, password or certificate, or a missing permission
    +-- KvstoreRefused        any other rejection, with etcd's error text
"""

from typing import ClassVar, Final

from cilia.runtime.errors import Failure, Unavailable

TOO_LARGE: Final = "RESOURCE_EXHAUSTED"
"""The gRPC status for a response that exceeds the size limit for a remote cluster's etcd."""


class OutOfSpace(Unavailable):
    """etcd's database has reached its quota (the alarm NOSPACE).

    Reads, deletions and existing leases still work. All other requests fail until space is freed.
    """

    def __init__(self, who: str) -> None:
        remedy = "compact and defragment it, then disarm its alarm"
        super().__init__(who, f"its database is full, so it rejects writes; {remedy}")


class KvstoreError(Failure):
    """etcd rejected a request."""


class Compacted(KvstoreError):
    """``revision`` was compacted. ``oldest`` is the oldest available revision, or 0 if unknown."""

    def __init__(self, revision: int, oldest: int) -> None:
        available = f"; the oldest available revision is {oldest}" if oldest else ""
        super().__init__(f"etcd revision {revision} has been compacted{available}")
        self.revision = revision
        self.oldest = oldest


class LeaseNotFound(KvstoreError):
    """The lease has expired or was revoked. ``lease`` is 0 if etcd did not report its ID."""

    def __init__(self, lease: int = 0) -> None:
        super().__init__(f"etcd lease {lease} has expired" if lease else "the transaction's etcd lease has expired")
        self.lease = lease


class TransactionTooLarge(KvstoreError):
    """A transaction exceeds etcd's limits.

    ``found`` and ``limit`` are text for the message, such as ``200 operations``.
    """

    def __init__(self, found: str, limit: str) -> None:
        super().__init__(f"{found} in one transaction; etcd allows at most {limit}")
        self.found = found
        self.limit = limit


class LimitsDiffer(KvstoreError):
    """etcd rejected a transaction as too large, although it is within the configured limits."""

    def __init__(self, details: str) -> None:
        settings = "etcd.max_txn_ops and etcd.max_request_bytes"
        super().__init__(f"etcd's transaction limits are lower than the settings {settings}: {details}")


class NotAuthorised(KvstoreError):
    """etcd rejected the user, password or certificate, or the user lacks a permission."""

    exit_code: ClassVar[int] = 2

    def __init__(self, user: str, details: str) -> None:
        super().__init__(f"etcd refuses user {user!r}: {details}")
        self.user = user
        self.lacks_permission = any(f"{origin}: permission denied" in details for origin in ("etcdserver", "auth"))
        """True if etcd itself knows the user, and refuses only this call."""


class KvstoreRefused(KvstoreError):
    """Any other rejection, with etcd's status code and error text."""

    def __init__(self, call: str, status: str, details: str) -> None:
        super().__init__(f"etcd refuses {call}: {details} ({status})")
        self.status = status
