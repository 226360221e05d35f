"""Settings of hubble's web page: its address, authentication and limit on viewers."""

from pathlib import Path

from msgspec import Struct


class WebConfig(Struct, frozen=True, kw_only=True):
    """The web page. A viewer always needs the token or a certificate."""

    listen: str = "127.0.0.1:12000"
    """Address of the web page, as ``host:port``. If empty, the page is off."""
    token_file: Path | None = None
    """File with the access token. It is read at startup, and created with mode 0600 if it is
    missing. If not set, hubble uses a temporary file and logs its path.
    """
    hosts: tuple[str, ...] = ()
    """Host names under which browsers may open the page, in addition to IP addresses, ``localhost``
    and ``hubble.localhost``.
    """
    tls: Path | None = None
    """Directory with ``tls.crt``, ``tls.key`` and the clients' ``ca.crt``. It turns on HTTPS with
    TLS 1.3, and the certificate must have the name that browsers use. An admin's or observer's
    certificate then replaces the token.
    """
    viewers: int = 16
    """Maximum number of concurrent live streams of flows. A hidden browser tab releases its stream.
    Each distinct filter also counts against the agents' limit of streams.
    """

    def __post_init__(self) -> None:
        host, _, port = self.listen.rpartition(":")
        if self.listen and not (host and port.isdecimal() and int(port) < 1 << 16):
            raise ValueError(f"listen must be host:port, got {self.listen!r}")
        if self.viewers < 1:
            raise ValueError(f"viewers must be at least 1, got {self.viewers}")
