"""Calls of the mesh service: connections to remote clusters are made, ended and looked at."""

from cilia.contracts.mesh import Membership, Remote, Standing
from cilia.contracts.messages import Message


class PeerCredentials(Message, frozen=True):
    """Credentials that a remote cluster issued to ours, as ``peer.<our name>``; all PEM."""

    authorities: str
    certificate: str
    key: str

    def __repr__(self) -> str:
        return "PeerCredentials(...)"


class Connect(Message, frozen=True):
    """``mesh.connect``: follow a remote cluster, or do so by other credentials, claims or timers.
    Idempotent; conflict, with the other's name, if a claim is ours or another remote's.
    """

    remote: Remote
    credentials: PeerCredentials | None = None
    """None: its etcd has no TLS."""
    dry_run: bool = False


class Disconnect(Message, frozen=True):
    """``mesh.disconnect``: drain a remote cluster's backends, and forget it after a while."""

    name: str
    grace_seconds: float = 300.0
    """0: at once."""


class Counts(Message, frozen=True):
    """Numbers of a cluster's rows."""

    nodes: int = 0
    identities: int = 0
    endpoints: int = 0
    backends: int = 0


class RemoteReport(Message, frozen=True):
    """A remote cluster, as the elected replica sees it."""

    remote: Remote
    standing: Standing
    counts: Counts
    age_seconds: float | None = None
    """Time since what is known of it was last proven current; None: it never was."""
    refused: int = 0
    """Rows of its export that aren't admitted now."""
    refusals: tuple[str, ...] = ()
    """Some of them, each as its key and the reason."""
    expires_ns: int = 0
    """Unix time in ns at which our certificate for it ends; 0: there is none."""


class MeshReport(Message, frozen=True):
    """Answer to ``mesh.survey``."""

    membership: Membership
    """Claims of this cluster."""
    endpoints: tuple[str, ...]
    """``host:port`` at which others reach its etcd."""
    exported: Counts
    remotes: tuple[RemoteReport, ...]
    unfit: str = ""
    """Reason why it can't be part of a mesh, and what helps; empty: it can."""
