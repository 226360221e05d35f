"""Settings of the connection to the bus."""

from pathlib import Path

from msgspec import Struct

from cilia.tls import TlsFiles, choose_credentials


class BusConfig(Struct, frozen=True, kw_only=True):
    """Servers of the bus, and the credentials to show them."""

    urls: tuple[str, ...] = ("nats://127.0.0.1:4222",)
    tls: Path | None = None
    """Directory of credentials for mutual TLS (:mod:`cilia.tls`).

    The server must have ``handshake_first``: nothing is said before TLS stands.
    """
    ca_file: str = ""
    """PEM file of the authority that signed the server. It turns TLS on, in place of ``tls``."""
    certificate_file: str = ""
    key_file: str = ""
    """PEM files of this client's certificate and key, for mutual TLS with ``ca_file``."""
    nkey_seed_file: str = ""
    credentials_file: str = ""
    """A NATS ``.creds`` file (JWT and seed)."""
    connect_seconds: float = 30.0
    """Time for the first connection; who doesn't wait for it tries for ever."""
    ping_seconds: float = 2.0
    """Pause between pings of the server; after two without an answer it is taken to be gone.

    The server's own ``ping_interval`` should be as short: a replica that hangs is asked until then.
    """

    def __post_init__(self) -> None:
        _ = self.credentials  # refuses contradictory settings

    @property
    def credentials(self) -> Path | TlsFiles | None:
        """Directory or files of the TLS credentials; None without TLS."""
        files = {"ca_file": self.ca_file, "certificate_file": self.certificate_file, "key_file": self.key_file}
        return choose_credentials("nats", self.tls, files)

    @property
    def has_tls(self) -> bool:
        """Return True if these settings require TLS."""
        return self.credentials is not None or any(url.startswith(("tls:", "wss:")) for url in self.urls)


def authentication(config: BusConfig) -> dict[str, object]:
    """Return the options of nats-py that show who connects."""
    options: dict[str, object] = {}
    if config.credentials:
        options["tls_handshake_first"] = True
    if config.nkey_seed_file:
        options["nkeys_seed"] = config.nkey_seed_file
    if config.credentials_file:
        options["user_credentials"] = config.credentials_file
    return options
