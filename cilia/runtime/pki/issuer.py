"""The HTTPS server of an issuer, and the issuer of a PKI directory.

On Kubernetes, the manager is the issuer (``services/kubernetes/enrolment``), with the same server.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from signal import SIGINT, SIGTERM
from typing import Final, TypeAlias

from aiohttp import web

from cilia.contracts.installation import RENEWAL_PATH
from cilia.contracts.principals import Principal, Role
from cilia.runtime.errors import BadConfig, Failure
from cilia.runtime.net.tls import Credentials
from cilia.runtime.pki.directory import PkiDirectory
from cilia.runtime.pki.errors import NotRenewed
from cilia.runtime.pki.renewer import renew_due, renew_shown
from cilia.runtime.process.lifecycle import stop_on_signals, supervise

log = logging.getLogger(__name__)

MAX_BYTES: Final = 8192
CHECK_SECONDS: Final = 600.0
Handler: TypeAlias = Callable[[web.Request], Awaitable[web.Response]]
Renew: TypeAlias = Callable[[bytes, datetime], bytes]
"""Returns the newest certificate for the name and key of another, or raises NotRenewed."""


async def serve_requests(listen: str, credentials: Path, renew: Renew, handlers: Mapping[str, Handler]) -> None:
    """Serve renewals, and POST requests to further paths, until cancelled.

    Raises:
        BadConfig: ``listen`` is not ``host:port``, or cannot be bound.
        Unavailable: The server's credentials cannot be loaded.
    """
    application = web.Application(client_max_size=MAX_BYTES)
    application.router.add_post(RENEWAL_PATH, partial(_handle_renewal, renew))
    for path, handler in handlers.items():
        application.router.add_post(path, handler)
    tls, (host, _, port) = Credentials(credentials).server_context(), listen.rpartition(":")
    if not port.isdecimal():
        raise BadConfig("listen", listen, reason="must be host:port")
    runner = web.AppRunner(application, access_log=None, shutdown_timeout=1, keepalive_timeout=10)
    await runner.setup()
    try:
        try:
            await web.TCPSite(runner, host.strip("[]"), int(port), ssl_context=tls).start()
        except (OSError, ValueError, OverflowError) as error:
            raise BadConfig("listen", listen, reason=str(error)) from error
        await asyncio.Event().wait()
    finally:
        await runner.cleanup()


async def _handle_renewal(renew: Renew, request: web.Request) -> web.Response:
    shown = await request.read()
    try:
        return web.Response(body=renew(shown, datetime.now(UTC)), content_type="application/x-pem-file")
    except NotRenewed as error:
        raise web.HTTPForbidden(text=str(error)) from error
    except (Failure, OSError) as error:
        log.warning("failed to renew the certificate of %s: %s", request.remote, error)
        raise web.HTTPServiceUnavailable(text=str(error)) from error


async def run_issuer(directory: PkiDirectory, listen: str, reload_nats: Callable[[], None] = lambda: None) -> None:
    """Renew a directory's certificates, and serve them to their holders, until a stop signal.

    Args:
        reload_nats: Called after each check that finds a new certificate of nats-server.

    Raises:
        NoAuthority: The directory has no certificate authority.
        BadConfig: ``listen`` cannot be bound.
    """
    nats = Principal(Role.NATS)

    def renew_all() -> None:
        for principal in (renewed := renew_due(directory, datetime.now(UTC), log.warning)):
            log.info("renewed the certificate of %s", principal)
        if nats in renewed:
            reload_nats()

    async def keep_renewed() -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            try:
                renew_all()
            except (Failure, OSError) as error:
                log.warning("failed to renew the certificates in %s, will retry: %s", directory.path, error)

    renew_all()  # first, because the server's own certificate may have expired
    serve = partial(serve_requests, listen, directory.of(nats), partial(renew_shown, directory), {})
    async with stop_on_signals(SIGTERM, SIGINT) as stop:
        await supervise({"renewals": keep_renewed, "server": serve}, stop=stop)
