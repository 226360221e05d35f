"""A session reports through its reporter: hubble's goes to the log, and the CLI's to stderr."""

import asyncio
import logging
from unittest.mock import AsyncMock, MagicMock, Mock

from cilia.cli.commands.output import TerminalReporter
from cilia.client.reporter import Reporter
from cilia.client.session import WATCH_SECONDS, Session
from cilia.contracts.messages import Empty
from tests.fakes.clock import end, in_fake_time

LOST = "lost the connection to the bus (NATS): nothing is shown until it is restored"
RESTORED = "reconnected to the bus; events during the outage were not shown"


async def lose_and_restore_bus(reporter: Reporter | None) -> None:
    bus = Mock(connected=False)
    watching = asyncio.create_task(Session(bus, "test", reporter=reporter).watch_bus())
    await asyncio.sleep(4 * WATCH_SECONDS)
    bus.on_reconnect.call_args.args[0]()
    await end(watching)


@in_fake_time
async def test_client_session_logs_outage_instead_of_printing_it_by_default(caplog, capsys):
    with caplog.at_level(logging.INFO, "cilia.client"):
        await lose_and_restore_bus(None)
    assert [(each.levelname, each.message) for each in caplog.records] == [("WARNING", LOST), ("INFO", RESTORED)]
    assert capsys.readouterr() == ("", "")


@in_fake_time
async def test_cli_prints_control_plane_outage_on_stderr(capsys):
    await lose_and_restore_bus(TerminalReporter())
    assert capsys.readouterr() == ("", f"warning: {LOST}\n{RESTORED}\n")


async def test_client_waiting_message_names_the_requested_component():
    reporter = MagicMock()
    await Session(Mock(request=AsyncMock()), "test", reporter=reporter).request("ipam", "usage", Empty(), Empty)
    reporter.waiting.assert_called_once_with("waiting for the ipam component")
