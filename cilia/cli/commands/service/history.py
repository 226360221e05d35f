"""``cilia service history``: lists the revisions of Services and related objects."""

import argparse

from cilia.cli.commands.arguments import Parsers, command, qualify
from cilia.cli.commands.policy.history import add_history, fetch_history, history_query, print_history
from cilia.cli.commands.session import with_session
from cilia.client.service_names import NAME_HELP, find_services
from cilia.client.session import Session


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    summary = "list Service revisions, newest first, or show the diff of one"
    examples = "  cilia service history --service shop/catalog\n  cilia service history 4711\n"
    add_history(command(subcommands, "history", with_session(show), summary, examples), "--service", NAME_HELP)


async def show(arguments: argparse.Namespace, session: Session) -> None:
    """Print the list of revisions, or one revision. A deleted Service keeps its history."""
    name = qualify(arguments, arguments.service) if arguments.service else ""
    rows = (await fetch_history(session, history_query(arguments, name), "service")).rows
    if name and not rows:
        await find_services(session, [name])
    print_history(arguments, rows, "objects")
