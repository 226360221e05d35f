"""Status of replicas: ``status`` is a call that each replica of a service answers for itself.

People have no access to etcd, so replicas say how they find it.
"""

from cilia.contracts.messages import Message


class KvstoreMember(Message, frozen=True):
    """Member of etcd, as a replica finds it."""

    endpoint: str
    problem: str = ""
    """Reason why it doesn't answer; then nothing else is known."""
    version: str = ""
    has_leader: bool = False
    """It is part of a quorum."""
    size_bytes: int = 0
    quota_bytes: int = 0
    alarms: tuple[str, ...] = ()
    """Alarms that are raised: ``NOSPACE``, ``CORRUPT``."""


class ReplicaStatus(Message, frozen=True):
    """Answer to ``status``."""

    replica: str
    leading: bool
    ailment: str = ""
    """Reason why it can't do its work; empty: it can."""
    expected_replicas: int = 1
    kvstore: tuple[KvstoreMember, ...] = ()
    unreadable: tuple[str, ...] = ()
    """First keys in etcd whose values the replica cannot read."""
