"""``cilia policy history``, ``wait``, ``rollback``, ``undo`` and ``blame``: policy revisions."""

import argparse
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_namespace, add_output, add_seconds, command, parse_count, qualify
from cilia.cli.commands.output import say
from cilia.cli.commands.policy.changes import add_change, await_realised, conclude, diff, is_dry_run, report_change
from cilia.cli.commands.policy.explain import add_flow_options, flow_request
from cilia.cli.commands.policy.host_check import check_hosts
from cilia.cli.commands.policy.names import NAME_HELP, find_named
from cilia.cli.commands.session import with_session
from cilia.client.explanations import describe_explanation
from cilia.client.formatting import format_time
from cilia.client.session import CHANGE_SECONDS, Session
from cilia.client.verdicts.frontends import explain_in_cluster
from cilia.contracts.explanations import Explained, ExplainFlow
from cilia.contracts.gateway_denials import is_admission_key
from cilia.contracts.history import (
    LOADBALANCER_HISTORY,
    POLICY_BLAME,
    POLICY_HISTORY,
    POLICY_ROLLBACK,
    Blamed,
    HistoryQuery,
    HistoryRow,
    Origin,
    PolicyHistory,
    RollbackPolicies,
)
from cilia.contracts.ids import Revision
from cilia.contracts.messages import ProblemCode
from cilia.contracts.networks import is_network_key
from cilia.contracts.realisation import Realised
from cilia.contracts.tables import POLICIES, policy_name
from cilia.runtime.errors import BadInput, Refused
from cilia.runtime.text.lists import join_few

COLUMNS = ("revision", "time", "author", "cause")
HISTORY_CALLS = {"policy": POLICY_HISTORY, "service": LOADBALANCER_HISTORY}
"""Command -> the call that lists its revisions."""


def add_subcommands(group: Parsers) -> None:
    """Add the subcommands."""
    history = command(
        group,
        "history",
        with_session(show_history),
        "list policy revisions, newest first, or show the diff of one",
        "  cilia policy history\n  cilia policy history 4711\n  cilia policy history --policy shop/web\n",
    )
    add_history(history, "--policy", NAME_HELP)
    summary = "wait until a revision is enforced"
    wait = command(group, "wait", with_session(wait_realised), summary, "  cilia policy wait 4711\n")
    wait.add_argument(
        "revision",
        type=int,
        nargs="?",
        default=0,
        help="revision to wait for, as printed by 'cilia policy apply' (default: the newest)",
    )
    add_seconds(wait, "--timeout", 10.0, "maximum time to wait (default %(default)s)")
    add_output(wait, Realised)
    rollback = command(
        group,
        "rollback",
        with_session(roll_back),
        "restore all policies to a revision, in one transaction",
        "  cilia policy rollback 4711 --dry-run\n  cilia policy rollback 4711 --wait\n",
    )
    rollback.add_argument(
        "revision",
        type=int,
        help="revision to restore, as shown by 'cilia policy history'; "
        "0 is the state before the oldest stored revision",
    )
    add_change(rollback)
    add_change(command(group, "undo", with_session(undo), "revert the newest revision", "  cilia policy undo --wait\n"))
    summary = "show the revisions and authors of the rules that decide a flow"
    blame = command(
        group, "blame", with_session(show_blame), summary, "  cilia policy blame shop/web shop/db 5432/TCP\n"
    )
    add_flow_options(blame)
    add_output(blame, Blamed)


def add_history(parser: argparse.ArgumentParser, option: str, name: str) -> None:
    """Add the arguments of a ``history`` subcommand. ``option`` is the flag that selects an
    object.
    """
    parser.add_argument("revision", type=int, nargs="?", default=0, help="show this revision with its diff")
    parser.add_argument(option, default="", metavar="NAME", help=f"only revisions that changed this object: {name}")
    parser.add_argument(
        "--limit", type=parse_count, default=20, help="maximum number of revisions (default %(default)s)"
    )
    add_namespace(parser)
    add_output(parser, list[HistoryRow], "name")


async def fetch_history(session: Session, query: HistoryQuery, noun: str = "policy") -> PolicyHistory:
    """Request revisions from the history.

    Raises:
        BadInput: The requested revision does not exist.
    """
    ask = partial(session.call, HISTORY_CALLS[noun], timeout=CHANGE_SECONDS)
    try:
        return await ask(query)
    except Refused as refused:
        if refused.problem.code is not ProblemCode.NOT_FOUND:
            raise
    kept = await ask(HistoryQuery(limit=1, brief=True))
    there = f"the oldest is {kept.oldest}, the newest {kept.rows[0].revision}" if kept.rows else "the history is empty"
    raise BadInput(f"revision {query.revision}", f"is not in 'cilia {noun} history': {there}")


async def show_history(arguments: argparse.Namespace, session: Session) -> None:
    """Print the list of revisions, or one revision with its diff."""
    name = arguments.policy
    wanted = qualify(arguments, name) if name and arguments.namespace != "default" else name
    query = history_query(arguments, wanted)
    rows = (await fetch_history(session, query)).rows
    if name and not rows:
        key = find_named(arguments, await session.read(POLICIES), name)
        rows = (await fetch_history(session, replace(query, key=key))).rows
    print_history(arguments, rows, "policies")


def history_query(arguments: argparse.Namespace, key: str) -> HistoryQuery:
    """Return the history query for the command line. It requests documents only if they are
    shown.
    """
    brief = not arguments.output.is_data and not arguments.revision
    return HistoryQuery(key, Revision(arguments.revision), arguments.limit, brief)


def print_history(arguments: argparse.Namespace, rows: Sequence[HistoryRow], things: str) -> None:
    """Print revisions as a table, or one with its diff."""
    output = arguments.output
    if output.is_data:
        output.data(rows)
    elif arguments.revision and output.form != "name":
        for row in rows:
            say("revision {}, {}, {}: {}".format(*_cells(row)))
            for step in row.change.steps:
                print("".join(diff(step.key, step.before, step.after)), end="")
    else:
        output.table((*COLUMNS, things), [(*_cells(row), _changed_names(row)) for row in rows], empty="no revisions")


async def wait_realised(arguments: argparse.Namespace, session: Session) -> int:
    """Wait for a revision."""
    if arguments.revision:
        await fetch_history(session, HistoryQuery(revision=arguments.revision, brief=True))
    realised = await await_realised(session, arguments.revision, arguments.timeout)
    return await conclude(arguments, session, realised, realised)


async def roll_back(arguments: argparse.Namespace, session: Session) -> int:
    """Restore all policies to their state at a revision."""
    kept = await fetch_history(session, HistoryQuery(revision=arguments.revision, limit=1, brief=True))
    if arguments.revision or not kept.rows:
        return await _roll_back_to(arguments, session, arguments.revision, f"rollback to {arguments.revision}")
    return await _roll_back_to(arguments, session, kept.oldest - 1, f"rollback to before {kept.oldest}")


async def undo(arguments: argparse.Namespace, session: Session) -> int:
    """Restore all policies to their state before the newest revision."""
    rows = (await fetch_history(session, HistoryQuery(limit=1, brief=True))).rows
    if not rows:
        raise BadInput("policy undo", "there is no revision to undo yet")
    return await _roll_back_to(arguments, session, rows[0].revision - 1, f"undo {rows[0].revision}")


async def _roll_back_to(arguments: argparse.Namespace, session: Session, revision: int, cause: str) -> int:
    request = RollbackPolicies(
        Revision(revision), session.person, is_dry_run(arguments), cause=cause, message=arguments.message
    )
    request = await check_hosts(arguments, session, request)
    return await report_change(arguments, session, await session.change(POLICY_ROLLBACK, request))


async def show_blame(arguments: argparse.Namespace, session: Session) -> None:
    """Print the rules that decide a flow, and the revision that each rule comes from."""
    origins: dict[tuple[str, str], Origin] = {}

    async def explain(request: ExplainFlow) -> Explained:
        response = await session.call(POLICY_BLAME, request)
        origins.update({(each.policy, each.rule): each for each in response.origins})
        return response.explained

    explained = await explain_in_cluster(session, flow_request(arguments), explain)
    blamed = Blamed(explained, tuple(origins[each] for each in explained.deciding))
    if arguments.output.is_data:
        arguments.output.data(blamed)
        return
    say(next(describe_explanation(explained)))
    for side in (explained.egress, explained.ingress):
        for note in side.notes if side.blocked_by or side.audited or side.authentication else ():
            say(f"  note: {note}")
    rows = [(policy_name(each.policy), each.rule or "(isolates)", *_origin_cells(each)) for each in blamed.origins]
    arguments.output.table(("policy", "rule", *COLUMNS), rows, empty="no policy applies to this flow", extra=("time",))


def _origin_cells(origin: Origin) -> tuple[object, ...]:
    if is_network_key(origin.policy):
        return "set in Docker", "-", "-", "-"
    if is_admission_key(origin.policy):
        return "derived from routes", "-", "-", "-"
    return _cells(origin.row) if origin.row is not None else ("before the history", "-", "-", "-")


def _cells(row: HistoryRow) -> tuple[object, ...]:
    change = row.change
    cause = f"{change.cause}: {change.message}" if change.message else change.cause
    return row.revision, format_time(change.applied_ns), change.author or "-", cause


def _changed_names(row: HistoryRow) -> str:
    return join_few((policy_name(step.key) for step in row.change.steps), shown=1) or "-"
