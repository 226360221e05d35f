"""Settings of the connection to etcd."""

from datetime import timedelta
from pathlib import Path

from msgspec import Struct

from cilia.runtime.configuration.config import Secret
from cilia.runtime.configuration.servers_file import open_servers
from cilia.runtime.errors import BadConfig
from cilia.runtime.net.tls import TlsFiles, choose_credentials


class EtcdConfig(Struct, frozen=True, kw_only=True):
    """The connection to etcd."""

    endpoints: tuple[str, ...] = ("127.0.0.1:2379",)
    """Addresses of the etcd members, each as ``host:port``."""
    servers_file: Path | None = None
    """The same file as ``nats.servers_file``. It takes the place of ``etcd.endpoints``,
    ``etcd.server_name`` and ``expected_replicas``.
    """
    user: str = ""
    """User name for password authentication. If empty, no password is sent."""
    password: Secret = Secret("")
    """Password of ``etcd.user``."""
    tls: Path | None = None
    """Directory with ``ca.crt``, ``tls.crt`` and ``tls.key`` for mutual TLS."""
    ca: Path | None = None
    """PEM file of the authority that signed the server's certificate. It turns on TLS, and cannot
    be combined with ``etcd.tls``.
    """
    certificate: Path | None = None
    """PEM file of the client certificate for mutual TLS. It needs ``etcd.ca`` and ``etcd.key``."""
    key: Path | None = None
    """PEM file of the private key for ``etcd.certificate``."""
    server_name: str = ""
    """Name that the server's certificate must have. If empty, it must have the endpoint's host."""
    timeout_seconds: float = 3.0
    """Timeout of one request, including its retries on other endpoints."""
    max_txn_ops: int = 128
    """Maximum number of operations in one transaction, at least 16. Set it to etcd's
    ``--max-txn-ops``, which etcd does not report.
    """
    max_request_bytes: int = 1_572_864
    """Maximum size of one transaction, at least 65,536. Set it to etcd's
    ``--max-request-bytes``.
    """
    quota_bytes: int = 2 << 30
    """Database size at which etcd is full. Set it to etcd's ``--quota-backend-bytes``. It is
    ignored with etcd 3.6 and later, which report their quota.
    """

    def __post_init__(self) -> None:
        _ = self.credentials  # refuses contradictory settings
        for name, value, least in (
            ("etcd.max_txn_ops", self.max_txn_ops, 16),
            ("etcd.max_request_bytes", self.max_request_bytes, 65_536),
        ):
            if value < least:
                raise BadConfig(name, value, source="configuration", reason=f"must be at least {least}")

    def current_endpoints(self) -> tuple[str, ...]:
        """Return the addresses of the members, from the servers file if there is one."""
        return open_servers(self.servers_file).servers.etcd if self.servers_file else self.endpoints

    @property
    def credentials(self) -> Path | TlsFiles | None:
        """Directory or files of the TLS credentials; None without TLS."""
        return choose_credentials("etcd", self.tls, {"ca": self.ca, "certificate": self.certificate, "key": self.key})

    @property
    def timeout(self) -> timedelta:
        """Timeout of one request."""
        return timedelta(seconds=self.timeout_seconds)
