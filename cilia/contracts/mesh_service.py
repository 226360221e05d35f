"""API of the mesh component: connect, disconnect and inspect remote clusters."""

from typing import Final

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.mesh import Membership, Remote, Standing
from cilia.contracts.messages import Empty, Message

RENEW_METHOD: Final = "/cilia.Mesh/Renew"
"""The gateway's gRPC method that takes a remote cluster's certificate, and returns the renewed one.
Both are PEM in a ``google.protobuf.BytesValue``.
"""


class PeerCredentials(Message, frozen=True):
    """PEM credentials that a remote cluster issued to this one, as ``peer.<local name>``."""

    authorities: str
    certificate: str
    key: str

    def __repr__(self) -> str:
        return "PeerCredentials(...)"


class Connect(Message, frozen=True):
    """``mesh.connect``: connect a remote cluster, or update its credentials, claims or timers.

    Idempotent. Fails with ``conflict`` if the local cluster or another remote cluster has one of
    the claims; the error names that cluster.
    """

    remote: Remote
    credentials: PeerCredentials | None = None
    """Credentials for the remote cluster's etcd; None if that etcd does not use TLS."""
    dry_run: bool = False


class Disconnect(Message, frozen=True):
    """``mesh.disconnect``: drain a remote cluster's backends, then remove the cluster."""

    name: str
    grace_seconds: float = 300.0
    """Time until the cluster is removed; 0 removes it immediately."""


class Counts(Message, frozen=True):
    """Number of a cluster's rows, by kind."""

    nodes: int = 0
    identities: int = 0
    endpoints: int = 0
    backends: int = 0


class RemoteReport(Message, frozen=True):
    """Status of a remote cluster, as the leader sees it."""

    remote: Remote
    standing: Standing
    counts: Counts
    age_seconds: float | None = None
    """Time since the imported rows were last confirmed to be current; None if they never were."""
    refused: int = 0
    """Number of rows in its export that are currently rejected."""
    refusals: tuple[str, ...] = ()
    """Some of the rejected rows, each with its key and the reason."""
    expires_ns: int = 0
    """Unix time in ns at which the certificate for connecting to the remote cluster expires; 0 if
    there is no certificate.
    """
    gateways: tuple[str, ...] = ()
    """``host:port`` of the gateways that the cluster last announced; empty if they do not move."""
    renewal_problem: str = ""
    """Why the remote cluster has not renewed that certificate, although it is due."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The announced gateways, or else the configured endpoints."""
        return self.gateways or self.remote.endpoints


class MeshReport(Message, frozen=True):
    """Response to ``mesh.survey``."""

    membership: Membership
    """The name, ID and networks of the local cluster."""
    endpoints: tuple[str, ...]
    """``host:port`` addresses at which other clusters reach this cluster's etcd."""
    exported: Counts
    remotes: tuple[RemoteReport, ...]
    unfit: str = ""
    """Why this cluster cannot join a mesh, and what to do; empty if it can."""
    export_namespaces: tuple[str, ...] = ()
    """Namespaces that this cluster exports; empty means all."""
    export_selector: str = ""
    """Selector of the pods that this cluster exports; empty means all."""


MESH_CONNECT = Call("mesh", "connect", Connect, Empty)
MESH_DISCONNECT = Call("mesh", "disconnect", Disconnect, Empty)
MESH_SURVEY = Call("mesh", "survey", Empty, MeshReport, OBSERVERS)
"""Get the state of the mesh and of each remote cluster."""
