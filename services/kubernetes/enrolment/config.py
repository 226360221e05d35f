"""Settings of the issuer, which creates and renews Cilia's certificates on Kubernetes."""

from pathlib import Path

from msgspec import Struct

from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.diagnostics.metrics_tls import MetricsTls
from services.kubernetes.api.config import ApiConfig


class Config(Struct, frozen=True, kw_only=True):
    """The issuer creates and renews Cilia's certificates on Kubernetes. The Helm chart runs it."""

    namespace: str
    """Namespace of Cilia's Secrets and of the agents' service account."""
    hosts: tuple[str, ...]
    """Addresses of NATS, etcd and the issuers. They are written into the server certificates."""
    listen: str
    """Address at which nodes request their certificates, as ``host:port``."""
    nats_urls: str
    """URLs of NATS, separated by commas. They are stored with the command line's credentials, so
    that it can find the cluster.
    """
    etcd_endpoints: tuple[str, ...]
    """Addresses of the etcd members, each as ``host:port``. The issuer maintains their users and
    roles.
    """
    cluster: str = "local"
    """Name of the cluster, as used in NATS subjects and etcd keys. It must be equal in all
    components.
    """
    health: str = ""
    """Address that serves ``/healthz``, as ``host:port``. If empty, it is not served."""
    directory: Path = Path("/pki")
    """Directory to which the issuer writes credentials: those of nats-server into ``nats``, and
    those of the etcd admin into ``keeper``.
    """
    refresh_seconds: float = 60.0
    """Interval at which the issuer checks and updates the Secrets and etcd's users."""
    api: ApiConfig = ApiConfig()
    telemetry: MetricsTls = MetricsTls()
    log: LogConfig = LogConfig()
