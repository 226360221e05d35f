"""Settings of the issuer, which the manager derives from its own and from the list of servers."""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The names that go into the certificates, and the places where they are stored."""

    namespace: str
    """Namespace of Cilia's Secrets and of the agents' service account."""
    hosts: tuple[str, ...]
    """Addresses of NATS, etcd and the issuer. They are written into the server certificates."""
    listen: str
    """Address at which nodes request their certificates, as ``host:port``."""
    nats_urls: str
    """URLs of NATS, separated by commas. They are stored with the command line's credentials, so
    that it can find the cluster.
    """
    cluster: str
    """Name of the cluster, as used in NATS subjects and etcd keys."""
    directory: Path
    """Directory with a subdirectory of credentials each for NATS, etcd and the etcd admin."""
