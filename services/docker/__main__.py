"""The process of the Docker network driver. ``cilia docker serve`` replaces itself with it.

That command checks the options and passes them on as flags. Only the URLs of NATS come in a
variable, because they may contain passwords. Messages and exit codes are those of a command.
"""

import asyncio
import logging
import os
import resource
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from aiohttp import web
from msgspec import Struct

from cilia.bus import BusConfig, connect_bus
from cilia.client.docker.engine import call_engine, find_container
from cilia.client.problems import COMMAND_ERRORS, describe_failure
from cilia.client.reporter import LogReporter, Reporter
from cilia.client.session import Session
from cilia.contracts.docker import REPORT_SECONDS
from cilia.contracts.ids import NodeName
from cilia.flows.relay.live import in_background
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadInput, Failure, Unavailable
from cilia.runtime.net.identify import identify
from services.docker.endpoints import Endpoints
from services.docker.host import Host
from services.docker.inventory import read_containers, read_networks
from services.docker.plugin import Plugin
from services.docker.reconciler import Reconciler

SLOW_SECONDS: Final = 1.0
"""Time after which the driver says that it is waiting for NATS."""
WINDOW_SECONDS: Final = 300.0
DELAY_SECONDS: Final = 5.0
ON_NODE_LABEL: Final = "io.cilia.shares-node-network"
"""Label of the agents and BGP speakers in compose.yaml."""


class Config(Struct, frozen=True, kw_only=True):
    """The options of ``cilia docker serve``."""

    cluster: str
    nodes: tuple[NodeName, ...]
    socket: Path
    unfiltered_ports: bool = False
    nats: BusConfig = BusConfig()


class PrintingReporter(LogReporter):
    """Prints notes and warnings on stderr."""

    def inform(self, text: str) -> None:
        """Print a note. Control characters are escaped, because names come from Docker's users."""
        escaped = (each if each.isprintable() or each in "\n\t" else ascii(each)[1:-1] for each in text)
        print("".join(escaped), file=sys.stderr, flush=True)

    def warn(self, text: str) -> None:
        """Print a warning."""
        self.inform(f"warning: {text}")


async def run(config: Config, reporter: PrintingReporter) -> None:
    """Connect to the bus, and serve until cancelled. SIGTERM cancels, so the socket is removed."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    principal = identify(config.nats.credentials)
    text = f"connecting to {', '.join(config.nats.urls)}"
    hint = asyncio.get_running_loop().call_later(SLOW_SECONDS, reporter.inform, text)
    async with connect_bus(config.nats, cluster=config.cluster, name=str(principal)) as bus:
        hint.cancel()
        session = Session(bus, config.cluster, principal.name, config.nats.tls, reporter=reporter)
        await serve(session, config.nodes, config.socket, unfiltered_ports=config.unfiltered_ports)


def main() -> int:
    """Run the driver, and return its exit code."""
    logging.basicConfig(level=logging.ERROR, format="%(message)s")
    reporter = PrintingReporter()
    variables = {name: value for name, value in os.environ.items() if name == "CILIA_NATS_URLS"}
    try:
        asyncio.run(run(load(Config, sys.argv[1:], variables), reporter))
    except COMMAND_ERRORS as error:
        text, code = describe_failure(error)
        reporter.inform(f"cilia: {text}")
        return code
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    except asyncio.CancelledError:
        return 128 + signal.SIGTERM
    return 0


async def serve(session: Session, nodes: Sequence[NodeName], path: Path, *, unfiltered_ports: bool) -> None:
    """Serve on the Unix socket ``path``, and reconcile after each Docker event, until cancelled."""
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
    site = web.SockSite(runner, _listen(path))
    try:
        await site.start()
        session.reporter.inform(f"serving the network driver {driver!r} for {', '.join(nodes)}")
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
        try:
            with suppress(Unavailable):  # the reconciler reports it
                opening = call_engine("/events", event=["start", "die", "connect", "disconnect"])
                async with opening as (_, events), in_background(restart_stranded(driver, session.reporter)):
                    await _reconcile_on(events, reconciler)
            await reconciler.reconcile()
        except Exception:  # the published ports would close with this process
            logging.getLogger(__name__).exception("failed to reconcile the containers, will retry")
        await asyncio.sleep(1)


async def _reconcile_on(events: asyncio.StreamReader, reconciler: Reconciler) -> None:
    while not events.at_eof():
        await reconciler.reconcile()
        await finishes_within(REPORT_SECONDS, events.read(1 << 20))


# Starts the containers that Docker failed to restart because Cilia was not ready yet.
#
# The Docker daemon restarts containers before it serves its API. Cilia's network driver needs that
# API, so those restarts fail. Docker tries only once, whatever the restart policy says. An agent's
# container can also fail, if Docker starts it before the container whose network it shares.


async def restart_stranded(driver: str, reporter: Reporter) -> None:
    """Retry those containers until they run, for five minutes: the agents may be starting too."""
    with suppress(TimeoutError):
        async with asyncio.timeout(WINDOW_SECONDS):
            while True:
                with suppress(Failure):
                    if not await _start_all(driver, reporter):
                        return
                await asyncio.sleep(DELAY_SECONDS)


async def _start_all(driver: str, reporter: Reporter) -> int:
    """Try each stranded container once, and return how many there were."""
    networks = {each.name for each in await read_networks(driver)}
    count = 0
    for each in await read_containers(status=["exited"]):
        is_on_node = ON_NODE_LABEL in (each.labels or ())
        if networks.isdisjoint(each.networks) and not is_on_node:
            continue
        container = await find_container(each.id)
        signs = (f'plugin "{driver}"', f"{driver}.sock", "is unavailable")
        error = container.state.error
        was_stranded = bool(error) if is_on_node else any(sign in error for sign in signs)
        if was_stranded and container.host_config.restart_policy.name not in ("", "no"):
            count += 1
            async with call_engine(f"/containers/{each.id}/start", "POST") as (status, _):
                if status == "204":
                    reporter.inform(
                        f"started container {each.name!r}, which Docker had tried to start before its network was ready"
                    )
    return count


if __name__ == "__main__":
    sys.exit(main())
