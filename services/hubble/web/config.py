"""Settings of the web page."""

from pathlib import Path

from msgspec import Struct


class WebConfig(Struct, frozen=True, kw_only=True):
    """Settings of the web page; it is never open without a token or a certificate."""

    listen: str = "127.0.0.1:12000"
    """``host:port``; empty: no page."""
    token_file: Path | None = None
    """File of the token, made if it is missing; None: a temporary one, which the log names."""
    hosts: tuple[str, ...] = ()
    """Names by which browsers reach it, beside addresses and ``localhost``."""
    tls: Path | None = None
    """Directory of credentials for HTTPS, whose certificate has the name that browsers use."""
    viewers: int = 16
    """Streams of flows at once; each filter is one of the few that an agent serves."""

    def __post_init__(self) -> None:
        host, _, port = self.listen.rpartition(":")
        if self.listen and not (host and port.isdecimal() and int(port) < 1 << 16):
            raise ValueError(f"listen is {self.listen!r}, not host:port")
        if self.viewers < 1:
            raise ValueError(f"viewers is {self.viewers}, not 1 or more")
