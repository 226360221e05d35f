"""Entry point of ``cilia-gateway``, one replica of a gateway."""

import asyncio
import fcntl
import logging
import os
import resource
import shutil
import signal
import socket
from contextlib import closing, suppress
from pathlib import Path

from cilia.contracts.gateways import PROBE_PORT
from cilia.envoy.gateway_link import SOCKET
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Failure
from cilia.runtime.process.lifecycle import run_service, stop_on_signals, supervise
from services.gateway.config import Config
from services.gateway.envoy import envoy_command, find_limits
from services.gateway.probes import Probes
from services.gateway.supervisor import Supervisor

log = logging.getLogger(__name__)


async def run(config: Config) -> None:
    """Serve until a signal arrives, and then drain."""
    os.umask(0o077)
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError):  # the hard limit may be above fs.nr_open
        resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    if not (program := shutil.which(config.envoy)):
        raise Failure(f"envoy = '{config.envoy}': no such program")
    supervisor = Supervisor(envoy_command(os.path.abspath(program), find_limits(config)), _lock(config.directory))  # noqa: ASYNC240
    for_agent, for_probes = _listen()
    drained = asyncio.Event()

    async def drain_on_signal() -> None:
        async with stop_on_signals(signal.SIGTERM, signal.SIGINT) as stop:
            await stop.wait()
        if not await finishes_within(config.drain_seconds, supervisor.drain(config.drain_delay_seconds)):
            log.warning("closing the connections that remain after drain_seconds = %g", config.drain_seconds)
        drained.set()
        await asyncio.Event().wait()

    with (
        closing(await asyncio.start_unix_server(supervisor.link.serve, sock=for_agent)),
        closing(await asyncio.start_server(Probes(supervisor).serve, sock=for_probes, limit=8192)),
    ):
        await supervise({"drain": drain_on_signal, "envoy": supervisor.run, "link": supervisor.link.run}, stop=drained)


def _lock(directory: str) -> Path:
    """Lock the directory until the process ends. Return a path that is short enough for sockets."""
    try:
        os.makedirs(directory, exist_ok=True)
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Failure(f"directory = '{directory}': another cilia-gateway already uses it") from None
    except OSError as error:
        raise Failure(f"directory = '{directory}': {error.strerror}") from error
    if not os.access(directory, os.W_OK):
        raise Failure(f"directory = '{directory}': user {os.getuid()} cannot write to it")
    return Path(f"/proc/self/fd/{descriptor}")


def _listen() -> tuple[socket.socket, socket.socket]:
    is_dual = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual else socket.AF_INET
    try:
        for_probes = socket.create_server(("", PROBE_PORT), family=family, dualstack_ipv6=is_dual)
        return socket.create_server(SOCKET, family=socket.AF_UNIX), for_probes
    except OSError as error:
        raise Failure(f"failed to listen: {error.strerror}; each replica needs its own network namespace") from error


def main() -> None:
    """Entry point of ``cilia-gateway``."""
    run_service("gateway", Config, run)


if __name__ == "__main__":
    main()
