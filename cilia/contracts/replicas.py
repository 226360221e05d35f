"""The status that each replica of a control-plane component reports about itself.

Users have no access to etcd, so the replicas also report etcd's health.
"""

from cilia.contracts.builds import Build, BuildGroup
from cilia.contracts.calls import KUBERNETES, OBSERVERS, Call
from cilia.contracts.messages import Empty, Message, OwnCertificate


class KvstoreMember(Message, frozen=True):
    """Status of an etcd member, as a replica sees it."""

    endpoint: str
    problem: str = ""
    """Why the member does not respond. If this is set, the other status fields are unknown."""
    version: str = ""
    has_leader: bool = False
    """The member is part of a quorum."""
    size_bytes: int = 0
    """Size of the database. It is 0, like the quota, if etcd does not report it."""
    quota_bytes: int = 0
    alarms: tuple[str, ...] = ()
    """Active alarms: ``NOSPACE``, ``CORRUPT``."""


class ReplicaStatus(Message, frozen=True):
    """Response to ``status``."""

    replica: str
    leading: bool
    ailment: str = ""
    """Why the replica is unhealthy; empty if it is healthy."""
    expected_replicas: int = 1
    kvstore: tuple[KvstoreMember, ...] = ()
    unreadable: tuple[str, ...] = ()
    """The first few etcd keys whose values the replica cannot decode."""
    build: Build = Build()
    agents: tuple[BuildGroup, ...] = ()
    """Builds of the registered nodes' agents. Only the leader of ipam reports them."""
    warnings: tuple[str, ...] = ()
    """Problems that need attention, but do not make the replica unhealthy."""
    is_recovering: bool = False
    """etcd has lost data, and agents get no updates until it has been read again."""
    awaited: dict[str, str] = {}
    """The first few unread sources -> the reason. Only ipam's leader reports them."""
    expects_hubble: bool = False
    """The installation includes the hubble component. Only the operator reports this."""
    can_share_rules: bool = False
    """The replica can publish resolved policy in the shared form. Policy replicas of 0.4 use that
    form only if all report this.
    """


REPLICA_STATUS = Call("*", "status", Empty, ReplicaStatus, OBSERVERS)
"""Get the state of each replica, and of etcd as the replica sees it."""
PROCESS_CERTIFICATE = Call("*", "certificate", Empty, OwnCertificate)
"""Get the certificate with which a process connects to the bus."""
KUBERNETES_UP_TO_DATE = Call("kubernetes", "up-to-date", Empty, Empty, KUBERNETES)
"""Find a replica whose watches are up to date. The others do not reply."""
