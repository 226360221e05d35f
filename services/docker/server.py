"""Runs the Docker network driver: serves its socket, and reconciles after each Docker event."""

import asyncio
import resource
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from aiohttp import web

from cilia.client.docker.engine import call_engine
from cilia.client.session import Session
from cilia.contracts.docker import REPORT_SECONDS
from cilia.contracts.ids import NodeName
from cilia.flows.relay.live import in_background
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import BadInput, Unavailable
from services.docker.endpoints import Endpoints
from services.docker.host import Host
from services.docker.plugin import Plugin
from services.docker.reconciler import Reconciler
from services.docker.restarts import restart_stranded


async def serve(session: Session, nodes: Sequence[NodeName], path: Path, *, unfiltered_ports: bool) -> None:
    """Serve on the Unix socket ``path`` until cancelled."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))  # a published connection needs two
    host = Host(unfiltered_ports=unfiltered_ports, ports_file=path.with_suffix(".ports"))
    endpoints, driver = Endpoints(session, nodes), path.stem
    plugin = Plugin(session, nodes, host, endpoints=endpoints, driver=driver)

    async def handle(request: web.BaseRequest) -> web.Response:
        response = await plugin.respond(request.path.rpartition(".")[2], await request.read())
        return web.Response(status=404) if response is None else web.json_response(response)

    runner = web.ServerRunner(web.Server(handle, access_log=None), shutdown_timeout=1)
    await runner.setup()
    await web.SockSite(runner, _listen(path)).start()
    session.reporter.inform(f"serving the network driver {driver!r} for {', '.join(nodes)}")
    try:
        await _follow_events(session, Reconciler(session, nodes, host, endpoints=endpoints, driver=driver), driver)
    finally:
        path.unlink(missing_ok=True)  # noqa: ASYNC240
        await runner.cleanup()


def _listen(path: Path) -> socket.socket:
    with socket.socket(socket.AF_UNIX) as probe:
        if probe.connect_ex(str(path)) == 0:
            raise BadInput("--socket", f"another driver already listens on {path}")
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    if path.is_socket():
        path.unlink()
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    path.chmod(0o600)
    return listener


async def _follow_events(session: Session, reconciler: Reconciler, driver: str) -> None:
    while True:
        with suppress(Unavailable):  # the reconciler reports it
            opening = call_engine("/events", event=["start", "die", "connect", "disconnect"])
            async with opening as (_, events), in_background(restart_stranded(driver, session.reporter)):
                await _reconcile_on(events, reconciler)
        await reconciler.reconcile()
        await asyncio.sleep(1)


async def _reconcile_on(events: asyncio.StreamReader, reconciler: Reconciler) -> None:
    while not events.at_eof():
        await reconciler.reconcile()
        await finishes_within(REPORT_SECONDS, events.read(1 << 20))
