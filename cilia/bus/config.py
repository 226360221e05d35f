"""Settings of the connection to NATS."""

from pathlib import Path

from msgspec import Struct

from cilia.runtime.configuration.servers_file import open_servers
from cilia.runtime.net.tls import TlsFiles, choose_credentials


class BusConfig(Struct, frozen=True, kw_only=True):
    """The connection to NATS."""

    urls: tuple[str, ...] = ("nats://127.0.0.1:4222",)
    """URLs of the NATS servers."""
    servers_file: Path | None = None
    """JSON file that lists the current servers, and takes the place of ``nats.urls``. On
    Kubernetes, Cilia maintains it. The client follows its changes, and waits while it is missing.
    """
    tls: Path | None = None
    """Directory with ``ca.crt``, ``tls.crt`` and ``tls.key`` for mutual TLS. The server must have
    the option ``handshake_first``, because the client starts with the TLS handshake.
    """
    ca_file: str = ""
    """PEM file of the authority that signed the server's certificate. It turns on TLS, and cannot
    be combined with ``nats.tls``.
    """
    certificate_file: str = ""
    """PEM file of the client certificate for mutual TLS. It needs ``nats.ca_file`` and
    ``nats.key_file``.
    """
    key_file: str = ""
    """PEM file of the private key for ``nats.certificate_file``."""
    nkey_seed_file: str = ""
    """File with an NKey seed, for authentication to NATS."""
    credentials_file: str = ""
    """A ``.creds`` file with a user JWT and its seed, for authentication to NATS."""
    connect_seconds: float = 30.0
    """How long a starting component waits for NATS, and then for etcd, before it exits. The agent
    starts without NATS and keeps trying.
    """
    ping_seconds: float = 2.0
    """Interval of pings to the server. The client reconnects after two unanswered pings. Make the
    server's ``ping_interval`` as short, because a hung replica receives requests until the server
    drops it.
    """

    def __post_init__(self) -> None:
        _ = self.credentials  # refuses contradictory settings

    def current_urls(self) -> tuple[str, ...]:
        """Return the URLs of the servers, from the servers file if there is one."""
        return open_servers(self.servers_file).servers.nats if self.servers_file else self.urls

    @property
    def credentials(self) -> Path | TlsFiles | None:
        """Directory or files of the TLS credentials; None without TLS."""
        files = {"ca_file": self.ca_file, "certificate_file": self.certificate_file, "key_file": self.key_file}
        return choose_credentials("nats", self.tls, files)


def authentication(config: BusConfig) -> dict[str, object]:
    """Return the nats-py options that authenticate the client."""
    options: dict[str, object] = {}
    if config.credentials:
        options["tls_handshake_first"] = True
    if config.nkey_seed_file:
        options["nkeys_seed"] = config.nkey_seed_file
    if config.credentials_file:
        options["user_credentials"] = config.credentials_file
    return options
