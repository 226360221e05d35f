"""Authentication and browser security checks for the web page.

Another site must not be able to read flows through a visitor's browser, either by cross-origin
requests or by DNS rebinding.
"""

import os
import re
import secrets
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from aiohttp import web

from cilia.contracts.principals import HUBBLE_HOST
from cilia.runtime.errors import BadConfig
from cilia.runtime.files.encoding import BadEncoding, decode_text
from services.hubble.clients import Clients
from services.hubble.web.config import WebConfig

HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    ),
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
    "Server": "cilia",
}
_TOKEN: Final = re.compile(r"[!-~]{16,512}")
_TOKEN_DESCRIPTION: Final = "a token must be 16 to 512 ASCII characters without spaces"


def read_token(file: Path) -> str:
    """Return the token in a file. A missing file is created with a random token and mode 0600.

    Raises:
        BadConfig: The file cannot be created or read, or its token is too short or malformed.
    """
    try:
        with suppress(FileExistsError), open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as new:
            print(secrets.token_urlsafe(24), file=new)
        if found := _TOKEN.fullmatch(decode_text(file.read_bytes()).strip()):
            return found[0]
        reason = _TOKEN_DESCRIPTION
    except OSError as error:
        reason = error.strerror or str(error)
    except BadEncoding:  # its message would show a byte of the token
        reason = _TOKEN_DESCRIPTION
    raise BadConfig("web.token_file", str(file), source="file", reason=reason)


@dataclass(frozen=True, slots=True, repr=False)
class AccessGuard:
    """Access checks for requests. A failed check raises a ``web.HTTPClientError``."""

    config: WebConfig
    token: str
    clients: Clients | None

    def check_origin(self, request: web.Request) -> None:
        """Refuse a request with an unknown ``Host``, or with the ``Origin`` of another site."""
        host = request.headers.get("Host", "")
        if not self._is_allowed_host(host):
            raise web.HTTPForbidden(text=f"Host {host!a} is not listed in the setting web.hosts")
        if (origin := request.headers.get("Origin")) not in (None, f"{request.scheme}://{host}", f"https://{host}"):
            raise web.HTTPForbidden(text=f"Origin {origin!a} does not match this page")

    def check_viewer(self, request: web.Request) -> None:
        """Refuse a cross-site request, or a request without the token or a user's certificate."""
        # An <img> request from another site carries the user's certificate, but no Origin.
        if request.headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin"):
            raise web.HTTPForbidden(text="cross-site requests are not allowed")
        if not self.is_authenticated(request):
            raise web.HTTPUnauthorized(text="the token is missing or wrong", headers={"WWW-Authenticate": "Bearer"})

    def is_authenticated(self, request: web.Request) -> bool:
        """Return True if a request's token or certificate is currently valid."""
        if self.clients and not self.clients.why_refused(request.get_extra_info("peercert")):
            return True
        shown = request.headers.get("Authorization", "")
        return shown.isascii() and secrets.compare_digest(shown, f"Bearer {self.token}")

    def _is_allowed_host(self, host: str) -> bool:
        try:
            name = urlsplit(f"//{host}").hostname or ""
            return name in ("localhost", HUBBLE_HOST, *map(str.lower, self.config.hosts)) or bool(ip_address(name))
        except ValueError:
            return False
