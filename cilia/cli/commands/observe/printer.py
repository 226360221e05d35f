"""Prints flows in the requested format, until ``--count`` is reached."""

import argparse
import asyncio
import shlex
import sys
from collections import deque
from collections.abc import Awaitable
from typing import Final

from cilia.cli.commands.kubernetes.choice import cluster_options
from cilia.cli.commands.output import say
from cilia.cli.commands.screen.tables import COLUMN_GAP, format_row
from cilia.cli.commands.screen.terminal import show, width_of
from cilia.client.flows import descriptions
from cilia.client.session import Session
from cilia.contracts.flow_events import Flow
from cilia.flows.selection import ends_of
from cilia.runtime.errors import Unavailable

COLUMNS: Final = {"TIME": 12, "NODE": 10, "SOURCE": 30, "DESTINATION": 30, "PACKET": 18, "VERDICT": 0}
"""Columns and their widths, which are fixed because rows are streamed. The last column takes the
remaining width.
"""
NARROW_COLUMNS: Final = {"TIME": 12, "SOURCE": 21, "DESTINATION": 21, "VERDICT": 0}
NARROW_WIDTH: Final = 140
"""Width below which a terminal gets fewer columns."""
MIN_LAST_WIDTH: Final = 12
MAX_RECENT_HINTS: Final = 64
"""Number of recent ``cilia policy explain`` hints that are remembered, to avoid repeating them."""


class CountReached(Exception):
    """Stops the stream after ``--count`` flows have been printed."""


class FlowPrinter:
    """Prints the flows of one command, and counts them in ``printed``."""

    def __init__(self, arguments: argparse.Namespace, session: Session) -> None:
        self._arguments = arguments
        self._session = session
        self._explained: deque[str] = deque(maxlen=MAX_RECENT_HINTS)
        self.printed = 0

    async def run(self, printing: Awaitable[object]) -> int:
        """Await ``printing`` until ``--count`` or ``--timeout`` is reached. Return the exit code.

        Raises:
            Unavailable: NATS is disconnected at the timeout, so flows may have been missed.
        """
        try:
            async with asyncio.timeout(self._arguments.timeout):
                await printing
        except CountReached:
            pass
        except TimeoutError:
            if not self._session.bus.connected:
                raise Unavailable("bus", "the connection to NATS is lost") from None
            return 3 if self._arguments.count else 0
        return 0

    def print(self, flow: Flow, data: object = None) -> None:
        """Print a flow. If ``data`` is given, it replaces the flow in machine-readable output.

        Raises:
            Enough: ``--count`` flows have been printed.
        """
        output = self._arguments.output
        if output.form == "jsonpb":
            from cilia.flows.hubble.flows import as_hubble  # protobuf is slow to import

            output.item(as_hubble(flow, self._session.cluster))
        elif output.is_data:
            output.item(data or flow)
        elif output.form == "compact":
            say(descriptions.describe_flow(flow))
            if (command := self.explain_command(flow)) and command not in self._explained:
                self._explained.append(command)
                say(f"    {command}")
        elif output.form == "dict":
            for column, text in zip(COLUMNS, _format_cells(flow), strict=True):
                say(f"{column:>11}: {text}")
            say("-" * 12)
        else:
            self._print_row(flow, None if output.form == "wide" else width_of(sys.stdout))
        self.printed += 1
        if self.printed == self._arguments.count:
            raise CountReached

    def explain_command(self, flow: Flow) -> str:
        """Return the command that explains a denial, safe to paste; empty for other flows."""
        asked = descriptions.explain_arguments(flow)
        return shlex.join(("cilia", "policy", "explain", *asked, *cluster_options(self._arguments))) if asked else ""

    def _print_row(self, flow: Flow, width: int | None) -> None:
        columns = NARROW_COLUMNS if width and width < NARROW_WIDTH else COLUMNS
        texts = _format_cells(flow)
        cells = [text for column, text in zip(COLUMNS, texts, strict=True) if column in columns]
        if "PACKET" not in columns:
            cells[-1] = " ".join(texts[-2:])
        widths = [*columns.values()]
        if width:
            widths[-1] = max(width - sum(widths) - len(COLUMN_GAP) * (len(widths) - 1), MIN_LAST_WIDTH)
        else:
            widths = [max(minimum, len(cell)) for minimum, cell in zip(widths, cells, strict=True)]
        if not self.printed:
            show(format_row([*columns], widths), sys.stdout, bold=True)
        show(format_row(cells, widths), sys.stdout)


def _format_cells(flow: Flow) -> tuple[str, ...]:
    ends = (descriptions.describe_peer(flow, end) for end in ends_of(flow))
    verdict = descriptions.describe_verdict(flow) + (
        f"; via {descriptions.describe_service(flow)}" if flow.frontend else ""
    )
    return descriptions.format_clock(flow), flow.node or "-", *ends, descriptions.describe_packet(flow), verdict
