"""Runs the Docker network driver: serves its socket, and reconciles after each Docker event."""

import argparse
import asyncio
import resource
import socket
from contextlib import suppress
from pathlib import Path

from aiohttp import web

from cilia.client.session import Session
from cilia.commands.docker.host import Host
from cilia.commands.docker.plugin import Plugin
from cilia.commands.docker.reconciler import Reconciler
from cilia.commands.docker.restarts import restart_stranded
from cilia.commands.local.engine import call_engine
from cilia.commands.output import disable_slow_notes, note
from cilia.contracts.docker import REPORT_SECONDS
from cilia.errors import BadInput, Unavailable


async def serve(arguments: argparse.Namespace, session: Session) -> None:
    """Serve until cancelled."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))  # a published connection needs two
    disable_slow_notes()
    host, driver = Host(unfiltered_ports=arguments.unfiltered_ports), arguments.socket.stem
    plugin = Plugin(session, arguments.nodes, host)

    async def handle(request: web.BaseRequest) -> web.Response:
        response = await plugin.respond(request.path.rpartition(".")[2], await request.read())
        return web.Response(status=404) if response is None else web.json_response(response)

    runner = web.ServerRunner(web.Server(handle, access_log=None), shutdown_timeout=1)
    await runner.setup()
    await web.SockSite(runner, _listen(arguments.socket)).start()
    note(f"serving the network driver {driver!r} for {', '.join(arguments.nodes)}")
    try:
        await _follow_events(Reconciler(session, arguments.nodes, host, driver=driver), driver)
    finally:
        arguments.socket.unlink(missing_ok=True)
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


async def _follow_events(reconciler: Reconciler, driver: str) -> None:
    while True:
        with suppress(Unavailable):  # the reconciler reports it
            async with call_engine("/events", event=["start", "die", "connect", "disconnect"]) as (_, events):
                restarting = asyncio.create_task(restart_stranded(driver))
                try:
                    await _reconcile_on(events, reconciler)
                finally:
                    restarting.cancel()
        await reconciler.reconcile()
        await asyncio.sleep(1)


async def _reconcile_on(events: asyncio.StreamReader, reconciler: Reconciler) -> None:
    while not events.at_eof():
        await reconciler.reconcile()
        with suppress(TimeoutError):
            async with asyncio.timeout(REPORT_SECONDS):
                await events.read(1 << 20)
