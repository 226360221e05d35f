"""Settings of the connection to etcd."""

from datetime import timedelta
from pathlib import Path

from msgspec import Struct

from cilia.config import Secret
from cilia.errors import BadConfig
from cilia.tls import TlsFiles, choose_credentials


class EtcdConfig(Struct, frozen=True, kw_only=True):
    """Endpoints as ``host:port``, and who connects: a user with a password, or a certificate."""

    endpoints: tuple[str, ...] = ("127.0.0.1:2379",)
    user: str = ""
    password: Secret = Secret("")
    tls: Path | None = None
    """Directory of credentials for mutual TLS (:mod:`cilia.tls`)."""
    ca: Path | None = None
    """PEM file of the authority that signed the server. It turns TLS on, in place of ``tls``."""
    certificate: Path | None = None
    key: Path | None = None
    """PEM files of this client's certificate and key, for mutual TLS with ``ca``."""
    server_name: str = ""
    """Name that the server's certificate must have; empty: the endpoint's host."""
    timeout_seconds: float = 3.0
    """Limit of one call, its retries on other endpoints included."""
    max_txn_ops: int = 128
    """Operations of one transaction: etcd's --max-txn-ops, which it doesn't tell. At least 16."""
    max_request_bytes: int = 1_572_864
    """Size of one transaction: etcd's --max-request-bytes. At least 64 KiB."""
    quota_bytes: int = 2 << 30
    """Size at which etcd is full: its --quota-backend-bytes, which it tells from 3.6 on."""

    def __post_init__(self) -> None:
        _ = self.credentials  # refuses contradictory settings
        for name, value, least in (
            ("etcd.max_txn_ops", self.max_txn_ops, 16),
            ("etcd.max_request_bytes", self.max_request_bytes, 65_536),
        ):
            if value < least:
                raise BadConfig(name, value, source="configuration", reason=f"must be at least {least}")

    @property
    def credentials(self) -> Path | TlsFiles | None:
        """Directory or files of the TLS credentials; None without TLS."""
        return choose_credentials("etcd", self.tls, {"ca": self.ca, "certificate": self.certificate, "key": self.key})

    @property
    def timeout(self) -> timedelta:
        """Bound of one call."""
        return timedelta(seconds=self.timeout_seconds)
