"""``cilia recovery``: ends the wait for a source that cannot be read after etcd has lost data."""

import argparse

from cilia.cli.commands.arguments import Parsers, add_group, command
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.session import Session
from cilia.contracts.recovery import IPAM_SKIP, SkipSources


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = command(
        add_group(commands, "recovery"),
        "skip",
        with_session(skip_sources),
        "stop waiting for a source that is gone; nodes then drop what etcd lacks of it",
        "  cilia recovery skip node/node3\n  cilia recovery skip applied-services\n"
        "  cilia recovery skip directory//etc/cilia/policies\n",
    )
    parser.add_argument("sources", nargs="+", metavar="SOURCE", help="a source, as 'cilia status' names it")


async def skip_sources(arguments: argparse.Namespace, session: Session) -> None:
    """Declare that sources are gone."""
    await session.call(IPAM_SKIP, SkipSources(tuple(arguments.sources)))
    inform(f"no longer waiting for {', '.join(arguments.sources)}")
