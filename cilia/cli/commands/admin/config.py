"""``cilia config``: view, compare and change the settings of running components."""

import argparse
from collections import defaultdict
from collections.abc import Iterable

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_group, add_output, command, parse_pair
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.session import Session
from cilia.contracts.calls import Call, Q
from cilia.contracts.messages import Empty
from cilia.contracts.principals import ELECTED, Role
from cilia.contracts.settings import PROCESS_SETTINGS_GET, PROCESS_SETTINGS_SET, ChangeSettings, Setting, Settings
from cilia.runtime.errors import Failure
from cilia.runtime.text.lists import join_few

REPLY_SECONDS = 15.0


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "config")
    view = command(
        subcommands,
        "view",
        with_session(show_settings),
        "show settings, their values and their sources",
        "  cilia config view --node node1\n  cilia config view --service policy\n",
        aliases=("list", "get"),
    )
    diff = command(
        subcommands,
        "diff",
        with_session(show_differences),
        "show settings that differ between nodes or replicas; exit code 1 if any differ",
        "  cilia config diff\n",
    )
    change = command(
        subcommands,
        "set",
        with_session(change_settings),
        "change settings until the processes restart",
        "  cilia config set log.level=debug --node node1\n  cilia config set event_limit=2000 trace_seconds=1\n",
    )
    change.add_argument(
        "changes",
        nargs="+",
        metavar="NAME=VALUE",
        type=parse_pair,
        help="name of a setting, as shown by 'cilia config view', and its new value",
    )
    for parser in (view, diff, change):
        target = parser.add_mutually_exclusive_group()
        if parser is not diff:
            target.add_argument("--node", metavar="NAME", help="only the agent on this node (default: all agents)")
        summary = "select the replicas of this component instead of the agents: %(choices)s"
        components = sorted(map(str, (*ELECTED, Role.HUBBLE)))
        target.add_argument("--service", choices=components, metavar="NAME", help=summary)
    add_output(view, list[Settings])
    add_output(diff, list[Row])


UNKNOWN = "(no such setting)"
"""Placeholder for a setting that a process does not have, because it runs another version."""


class Row(Struct, frozen=True):
    """A value of a setting, and the processes that have it."""

    setting: Setting
    processes: tuple[str, ...]


def merge_settings(answers: Iterable[Settings]) -> list[list[Row]]:
    """Return, for each setting, one row per distinct value among the processes."""
    shown = {each.process: {setting.name: setting for setting in each.settings} for each in answers}
    names = dict.fromkeys(name for settings in shown.values() for name in settings)
    merged = []
    for name in names:
        values: dict[str, list[tuple[Setting, str]]] = defaultdict(list)
        for process in sorted(shown):
            setting = shown[process].get(name, Setting(name, UNKNOWN))
            values[setting.value].append((setting, process))
        merged.append([Row(same[0][0], tuple(process for _, process in same)) for same in values.values()])
    return merged


def differing_settings(answers: Iterable[Settings]) -> list[list[Row]]:
    """Return the settings that differ between processes, except per-process settings such as the
    node name.
    """
    return [rows for rows in merge_settings(answers) if len(rows) > 1 and not any(row.setting.is_own for row in rows)]


async def show_settings(arguments: argparse.Namespace, session: Session) -> int:
    """Print the settings. With several processes, omit per-process settings such as the node
    name.
    """
    responses, code = await _call_processes(arguments, session, PROCESS_SETTINGS_GET, Empty())
    if arguments.output.is_data:
        arguments.output.data(responses)
        return code
    is_one = len(responses) == 1
    rows = [
        (row.setting.name, row.setting.value, row.setting.source or "default", _describe_effect(row.setting))
        + (() if is_one else (join_few(row.processes) if len(values) > 1 else "all",))
        for values in merge_settings(responses)
        for row in values
        if is_one or not row.setting.is_own
    ]
    columns = ("setting", "value", "from", "changes")
    arguments.output.table(
        columns if is_one else (*columns, "on"), rows, empty="no process responded", extra=columns[2:]
    )
    return code


def _describe_effect(setting: Setting) -> str:
    return "immediately" if setting.is_live else "on restart"


async def show_differences(arguments: argparse.Namespace, session: Session) -> int:
    """Print the settings in which processes differ."""
    responses, code = await _call_processes(arguments, session, PROCESS_SETTINGS_GET, Empty())
    found = [row for rows in differing_settings(responses) for row in rows]
    table = (
        (row.setting.name, row.setting.value, row.setting.source or "default", join_few(row.processes)) for row in found
    )
    arguments.output.listing(found, ("setting", "value", "from", "on"), table, empty="no differences")
    return 1 if found else code


async def change_settings(arguments: argparse.Namespace, session: Session) -> int:
    """Change settings at run time, and print where they changed and how to make them permanent."""
    changes = dict(arguments.changes)
    responses, code = await _call_processes(arguments, session, PROCESS_SETTINGS_SET, ChangeSettings(changes))
    if responses:
        where = join_few(sorted(response.process for response in responses))
        variables = ", ".join("CILIA_" + name.replace(".", "_").upper() for name in changes)
        inform(
            f"changed on {where} until the next restart; to make it permanent, "
            f"set {variables} or edit the configuration file"
        )
    return code


async def _call_processes(
    arguments: argparse.Namespace, session: Session, call: Call[Q, Settings], message: Q
) -> tuple[list[Settings], int]:
    """Send a request to the selected processes, and return their responses and the exit code.

    When all agents are selected, each agent's failure is printed and the exit code is 1.
    """
    if arguments.service:
        return await session.call_replicas(call.of(arguments.service), message), 0
    node = getattr(arguments, "node", None)
    if node:
        return [await session.call_named_node(node, call, message)], 0
    names = list(await session.agents())
    responses = await session.call_nodes(names, call, message, REPLY_SECONDS)
    for name, response in responses.items():
        if isinstance(response, Failure):
            inform(f"{name}: {response}")
    found = [each for each in responses.values() if isinstance(each, Settings)]
    return found, int(len(found) < len(responses))
