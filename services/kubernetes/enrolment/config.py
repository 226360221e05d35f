"""Settings of an issuer."""

from pathlib import Path

from msgspec import Struct

from cilia.logs import LogConfig
from services.kubernetes.api.config import ApiConfig


class Config(Struct, frozen=True, kw_only=True):
    """Settings of an issuer; the chart gives them."""

    namespace: str
    """Namespace of the Secrets, and of the agents' service account."""
    hosts: tuple[str, ...]
    """Addresses of NATS, etcd and the issuers."""
    listen: str
    """``host:port`` at which nodes ask."""
    nats_urls: str
    """URLs of the bus, for the command line to find beside its credentials."""
    etcd_endpoints: tuple[str, ...]
    cluster: str = "local"
    health: str = ""
    """``host:port`` of ``/healthz``."""
    directory: Path = Path("/pki")
    """Directory with ``nats``, which nats-server reads, and ``keeper``."""
    refresh_seconds: float = 60.0
    """Pause between two looks at the Secrets, and at etcd's users."""
    api: ApiConfig = ApiConfig()
    log: LogConfig = LogConfig()
