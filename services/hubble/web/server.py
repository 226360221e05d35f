"""HTTP server of the web page.

Static files contain no cluster data and are public. API calls are subject to access checks.
"""

import asyncio
import logging
import os
import re
import secrets
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from urllib.parse import urlsplit

from aiohttp import web
from aiohttp.http import HttpProcessingError
from aiohttp.typedefs import Handler

from cilia.bus import BusConfig
from cilia.client.session import Session
from cilia.contracts.principals import HUBBLE_HOST
from cilia.flows.relay.relay import Relay
from cilia.runtime.errors import BadConfig
from cilia.runtime.files.encoding import BadEncoding, decode_text
from cilia.runtime.net.listener import accept, listen
from cilia.runtime.net.tls import Credentials
from cilia.runtime.process.lifecycle import Loop
from services.hubble.clients import Clients
from services.hubble.web.api import Api
from services.hubble.web.config import WebConfig
from services.hubble.web.feed import UpdateFeed
from services.hubble.web.overview import OverviewCache
from services.hubble.web.what_if import diff_command

log = logging.getLogger(__name__)
# Without this filter, aiohttp logs a traceback for each malformed request from any client.
log.addFilter(lambda record: not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError)))

STATIC: Final = Path(__file__).with_name("static")
MAX_BODY_BYTES: Final = 1 << 18
MAX_UNAUTHENTICATED: Final = 128
EVICTION_SECONDS: Final = 1.0

Admitted = dict[web.RequestHandler, web.Request]
"""Connection -> its latest authenticated request."""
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


# Authentication and browser security checks for the web page.
#
# Another site must not be able to read flows through a visitor's browser, either by cross-origin
# requests or by DNS rebinding.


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


def page_loops(config: WebConfig, session: Session, relay: Relay, nats: BusConfig) -> dict[str, Loop]:
    """Return the loops that serve the web page, or no loops if the page is off."""
    if not config.listen:
        return {}
    api = Api(UpdateFeed(session, relay), OverviewCache(session), diff_command(session.cluster, nats))
    return {"page": lambda: serve_page(config, api), "overview": api.surveyor.run}


async def serve_page(config: WebConfig, api: Api) -> None:
    """Serve until cancelled.

    Raises:
        BadConfig: The token's file or the address can't be used.
    """
    host, _, port = config.listen.rpartition(":")
    async with AsyncExitStack() as stack:
        file = config.token_file or Path(stack.enter_context(TemporaryDirectory(prefix="hubble-"))) / "token"
        gate, admitted = AccessGuard(config, read_token(file), Clients(config.tls) if config.tls else None), Admitted()
        application = _application(gate, api, admitted)
        runner = web.AppRunner(
            application,
            logger=log,
            access_log=None,
            handler_cancellation=True,
            shutdown_timeout=0.1,
            keepalive_timeout=30,
            auto_decompress=False,
        )
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        tls = Credentials(config.tls).server_context() if config.tls else None
        try:
            listening = stack.enter_context(listen(host.strip("[]"), int(port)))
        except OSError as error:
            raise BadConfig("web.listen", config.listen, source="listening", reason=str(error)) from error
        log.info(
            "serving the web page at %s://%s/; its token is in %s", "https" if tls else "http", config.listen, file
        )
        assert runner.server
        async with asyncio.TaskGroup() as group:
            group.create_task(accept(listening, runner.server, tls))
            while True:
                _evict_connections(gate, runner.server.connections, admitted)
                await asyncio.sleep(EVICTION_SECONDS)


def _evict_connections(gate: AccessGuard, connections: list[web.RequestHandler], admitted: Admitted) -> None:
    """Close the connections of revoked users, and the oldest unauthenticated ones over the
    limit.
    """
    for gone in admitted.keys() - connections:
        del admitted[gone]
    revoked = [each for each, request in admitted.items() if not gate.is_authenticated(request)]
    for connection in revoked + [each for each in connections if each not in admitted][:-MAX_UNAUTHENTICATED]:
        if connection.transport:
            connection.transport.abort()


def _application(gate: AccessGuard, api: Api, admitted: Admitted) -> web.Application:
    files = {f"/{file.relative_to(STATIC)}": file for file in STATIC.rglob("*.*")} | {"/": STATIC / "index.html"}

    @web.middleware
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        gate.check_origin(request)
        if request.path in files:
            return web.FileResponse(files[request.path])
        gate.check_viewer(request)
        admitted[request.protocol] = request
        return await handler(request)

    async def add_headers(request: web.Request, response: web.StreamResponse) -> None:
        response.headers.update(HEADERS)
        if request.path.startswith("/assets/") and response.status == 200:  # their names have a content hash
            response.headers["Cache-Control"] = "max-age=31536000, immutable"

    application = web.Application(middlewares=[guard], client_max_size=MAX_BODY_BYTES)
    application.on_response_prepare.append(add_headers)
    application.add_routes(api.routes(gate.config.viewers))
    return application
