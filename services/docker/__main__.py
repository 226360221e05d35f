"""The process of the Docker network driver. ``cilia docker serve`` replaces itself with it.

That command checks the options and passes them on as flags. Only the URLs of NATS come in a
variable, because they may contain passwords. Messages and exit codes are those of a command.
"""

import asyncio
import logging
import os
import signal
import sys
from pathlib import Path
from typing import Final

from msgspec import Struct

from cilia.bus import BusConfig, connect_bus
from cilia.client.problems import COMMAND_ERRORS, describe_failure
from cilia.client.reporter import LogReporter
from cilia.client.session import Session
from cilia.contracts.ids import NodeName
from cilia.runtime.configuration.config import load
from cilia.runtime.net.identify import identify
from services.docker.server import serve

SLOW_SECONDS: Final = 1.0
"""Time after which the driver says that it is waiting for NATS."""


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
    """Connect to the bus, and serve until cancelled."""
    principal = identify(config.nats.credentials)
    text = f"connecting to {', '.join(config.nats.urls)}"
    hint = asyncio.get_running_loop().call_later(SLOW_SECONDS, reporter.inform, text)
    async with connect_bus(config.nats, cluster=config.cluster, name=str(principal)) as bus:
        hint.cancel()
        session = Session(bus, config.cluster, principal.name, config.nats.tls, reporter=reporter)
        await serve(session, config.nodes, config.socket, unfiltered_ports=config.unfiltered_ports)


def main() -> int:
    """Run the driver, and return its exit code."""
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # the exception removes the socket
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
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
