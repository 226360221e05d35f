"""Submits policy changes, and prints what they change and when the nodes enforce them."""

import argparse
import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from difflib import unified_diff
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from cilia.cli.commands.arguments import add_dry_run, add_output, add_seconds
from cilia.cli.commands.output import inform, warn
from cilia.cli.commands.policy.files import join_documents
from cilia.cli.commands.policy.host_check import add_host_options, check_hosts
from cilia.cli.commands.policy.recorded import read_recorded, with_live_state
from cilia.cli.commands.session import try_lookup
from cilia.client.data import dump_yaml
from cilia.client.formatting import count, format_time
from cilia.client.session import Session
from cilia.contracts import policies
from cilia.contracts.flows import RECORDER_FLOWS, ListFlows
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.inspection import POLICY_IDLE, Condition, InspectPolicies
from cilia.contracts.loadbalancer import ServicesChanged
from cilia.contracts.names import display_key
from cilia.contracts.policies import ApplyPolicies, ChangeAction, NodeForecast, PoliciesChanged, PolicyChange
from cilia.contracts.realisation import POLICY_WAIT, Realised, WaitRealised
from cilia.contracts.tables import PolicyObject, Staleness, policy_name
from cilia.manifests.documents import describe_enforced_part
from cilia.model.label_filter import DEFAULT_FILTER
from cilia.model.policy.observed.comparison import PARTLY_DENIED, FlowChange, PolicyDiff
from cilia.model.policy.observed.record import BadFlows
from cilia.model.policy.stored.recovery import decode_document, load_policy
from cilia.runtime.diagnostics.metrics import percentile
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.text.lists import join_few

SHOWN_NODES = 5
MAX_IDLE_WARNINGS = 10
PROGRESS_SECONDS, MAX_PROGRESS_SECONDS = 1.0, 16.0
"""Intervals at which ``--wait`` prints what it is waiting for. They double, because each request
asks the nodes again, which takes seconds in a large cluster.
"""
_SUBJECT: Final = "the recorded flows that the change affects"


class ChangeReport(PoliciesChanged, frozen=True):
    """Result of a command that changes policies."""

    dry_run: bool = False
    warnings: tuple[str, ...] = ()
    realisation: Realised | None = None
    """Outcome of ``--wait``."""


def add_change(parser: argparse.ArgumentParser, result: object = ChangeReport, *, of_policies: bool = True) -> None:
    """Add the options of every subcommand that changes policies or Services."""
    parser.add_argument(
        "-m", "--message", default="", metavar="TEXT", help="reason for the change, stored in the history"
    )
    add_dry_run(parser)
    if of_policies:
        add_host_options(parser)
    add_wait(parser, result)


def add_wait(parser: argparse.ArgumentParser, result: object) -> None:
    """Add ``--wait``, ``--timeout`` and ``-o``."""
    parser.add_argument("--wait", action="store_true", help="wait until the change is in effect on every affected node")
    add_seconds(parser, "--timeout", 10.0, "timeout for --wait (default %(default)s)")
    add_output(parser, result, "name")


def is_dry_run(arguments: argparse.Namespace) -> bool:
    """Return True if ``--dry-run`` is given."""
    return bool(arguments.dry_run != "none")


async def store(
    arguments: argparse.Namespace,
    session: Session,
    *,
    documents: Iterable[str],
    cause: str,
    based_on: Mapping[str, PolicyObject | None] = MappingProxyType({}),
) -> int:
    """Store policies, report the change, and return the exit code.

    Args:
        based_on: The stored policies that the documents were edited from; None for a new policy.
    """
    request = request_to_store(arguments, session, documents=documents, cause=cause)
    request = replace(request, based_on={key: row.applied_ns if row else 0 for key, row in based_on.items()})
    request = await check_hosts(arguments, session, request)
    return await report_change(arguments, session, await session.change(policies.POLICY_APPLY, request))


def request_to_store(
    arguments: argparse.Namespace, session: Session, *, documents: Iterable[str], cause: str
) -> ApplyPolicies:
    """Return the request that stores the policies with the command line's options."""
    return ApplyPolicies(
        join_documents(documents),
        cause,
        author=session.person,
        dry_run=is_dry_run(arguments),
        allow_unenforced=arguments.allow_unenforced,
        cause=cause,
        message=arguments.message,
    )


async def report_change(arguments: argparse.Namespace, session: Session, changed: PoliciesChanged) -> int:
    """Print a policy change, wait for it with ``--wait``, and return the exit code."""
    report = await follow_change(arguments, session, changed)
    return await conclude(arguments, session, report, report.realisation)


async def follow_change(arguments: argparse.Namespace, session: Session, changed: PoliciesChanged) -> ChangeReport:
    """Print a policy change as text, wait for it with ``--wait``, and return its report."""
    output, dry, realised = arguments.output, is_dry_run(arguments), None
    if not output.is_data:
        print_changes(arguments, changed, describe_forecast(changed.forecast))
    if arguments.wait and not dry:
        realised = await await_realised(session, changed.revision, arguments.timeout, keys=keys_of(changed))
    warnings = await find_warnings(session, changed, dry=dry)
    for text in warnings:
        warn(text)
    return ChangeReport(changed.revision, changed.changes, changed.forecast, dry, warnings, realised)


async def conclude(arguments: argparse.Namespace, session: Session, report: object, realised: Realised | None) -> int:
    """Print the machine-readable report, or else the outcome of ``--wait``. Return the exit
    code.
    """
    if arguments.output.is_data:
        arguments.output.data(report)
    elif realised is not None:
        await print_rollout(session, realised)
    return 0 if realised is None or realised.complete else 3


def print_changes(
    arguments: argparse.Namespace, changed: PoliciesChanged | ServicesChanged, forecast: Iterable[str]
) -> None:
    """Print each object's action and diff, the forecast of map usage, and the revision."""
    for change in changed.changes:
        lines = (f"{change.action:10}{display_key(change.key)}\n", *diff(change.key, change.before, change.after))
        print(f"{change.key}\n" if arguments.output.form == "name" else "".join(lines), end="", flush=True)
    for line in forecast:
        inform(line)
    if is_dry_run(arguments):
        inform("dry run: nothing was stored")
    else:
        inform(f"revision {changed.revision}" if changed.changes else "nothing to change")


def describe_unenforced(key: str, paths: Iterable[str]) -> list[str]:
    """Return a warning for each field of a policy that is not enforced yet."""
    return [f"{policy_name(key)}: {path} is not enforced yet: {describe_enforced_part(path)}" for path in paths]


async def find_warnings(session: Session, changed: PoliciesChanged, *, dry: bool) -> tuple[str, ...]:
    """Return warnings about the parts of a change that have less effect than expected.

    A dry run also warns about the recorded flows that the change would cut.
    """
    found = (*_warnings(changed.changes), *await _find_idle_policies(session, changed, dry=dry))
    if not dry:
        return found
    from cilia.cli.commands.policy.changes import find_cuts  # only a dry run loads the policy engine

    return (*found, *await find_cuts(session, changed.changes))


def _warnings(changes: Iterable[PolicyChange]) -> Iterator[str]:
    for change in changes:
        yield from describe_unenforced(change.key, change.unenforced)
        yield from (f"{policy_name(change.key)}: {text}" for text in change.warnings)
        if change.owner and change.action is not ChangeAction.UNCHANGED:
            yield (
                f"{policy_name(change.key)} is managed by 'cilia policy watch' (owner {change.owner}), "
                "which will undo this change; edit its file instead"
            )


async def _find_idle_policies(session: Session, changed: PoliciesChanged, *, dry: bool) -> list[str]:
    """Return the reasons why the policies have no effect; none if the component responds late."""
    kept = {each.key: each.after for each in changed.changes if each.action is not ChangeAction.DELETED}
    request = InspectPolicies((), proposed=kept) if dry else InspectPolicies(tuple(kept), changed.revision)
    idle = (
        await try_lookup("the endpoints that the policies select", session.call(POLICY_IDLE, request)) if kept else None
    )
    if idle is None:
        return []
    found = [
        f"{policy_name(key)} selects no endpoint" + (f": did you mean {hint}?" if hint else "")
        for key, hint in idle.hints.items()
        if not (dry and _may_add_labels(key, kept[key]))
    ]
    if len(found) > MAX_IDLE_WARNINGS:
        found[MAX_IDLE_WARNINGS:] = [f"{len(found) - MAX_IDLE_WARNINGS} more policies select no endpoint"]
    if idle.lacks_api_server:
        found.append(
            "the entity kube-apiserver matches no address; "
            "set kube_apiserver_addresses in the identity component's configuration"
        )
    if Condition.OFF in idle.conditions:
        found.append("the enforcement mode is 'never': no policy has any effect")
    elif Condition.AUDITED in idle.conditions:
        found.append("policies in audit mode deny nothing; 'cilia policy list' shows which they are")
    return found


def _may_add_labels(key: str, document: str) -> bool:
    """Return True if a policy's subjects may get a tested label only once it is stored."""
    kind, namespace, name = key.split("/", 2)
    specs = load_policy(PolicyObject(kind, namespace, name, document)).policy.specs
    return any(DEFAULT_FILTER.may_omit(each.key) for spec in specs for each in spec.subject.requirements)


async def print_rollout(session: Session, realised: Realised) -> None:
    """Print the state of a revision's rollout to the nodes."""
    try:
        stale = {} if realised.complete else await session.stale_nodes()
    except Unavailable:  # the stragglers are still listed, without the reason
        stale = {}
    inform(describe_realisation(realised, stale))


def keys_of(changed: PoliciesChanged | ServicesChanged) -> tuple[str, ...]:
    """Return the keys of a change's objects, including the unchanged ones."""
    return tuple(each.key for each in changed.changes)


async def await_realised(
    session: Session,
    revision: Revision,
    timeout_seconds: float,
    *,
    keys: tuple[str, ...] = (),
    owner: str = "policy",
    name_prefix: str = "",
) -> Realised:
    """Wait until a change is usable, or until the timeout. Print what it is waiting for.

    Args:
        keys: The objects of the change. Without them, all earlier changes are awaited too.
        name_prefix: Text to print before each straggler's name.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_seconds
    interval, previous = PROGRESS_SECONDS, Realised(revision, False)
    while True:
        seconds = min(interval, max(deadline - loop.time(), 0.0))
        request = WaitRealised(revision, seconds, keys)
        realised = await session.bus.call(POLICY_WAIT.of(owner), request, timeout=seconds + 5)
        if realised.complete:
            return realised
        if loop.time() >= deadline:  # the last request may have been too short for the nodes to respond
            is_informed = (
                realised.reasons or seconds >= PROGRESS_SECONDS or not (previous.reasons or previous.stragglers)
            )
            return realised if is_informed else previous
        late = join_few(name_prefix + node for node in realised.stragglers)
        for each in [name_prefix + reason for reason in realised.reasons] or [late]:
            inform(f"waiting for {each or f'the {name_prefix}{owner} component to see the revision'}")
        interval, previous = min(2 * interval, MAX_PROGRESS_SECONDS), realised


def describe_realisation(realised: Realised, stale: Mapping[NodeName, Staleness] = MappingProxyType({})) -> str:
    """Return the state of a revision's rollout as one line, and a line for each obstacle.

    Args:
        stale: Nodes whose agents send no heartbeats.
    """

    def described(node: NodeName) -> str:
        silent = stale.get(node)
        return node if silent is None else f"{node} (stale since {format_time(silent.since_ns)})"

    times = sorted(node.milliseconds for node in realised.nodes)
    endpoints = sum(node.endpoints for node in realised.nodes)
    if not realised.complete:
        missing = f" on {', '.join(map(described, realised.stragglers))}" if realised.stragglers else ""
        return "\n  ".join((f"revision {realised.revision} is NOT in effect yet{missing}", *realised.reasons))
    if not times:
        return f"revision {realised.revision} affects no endpoint"
    slowest = max(realised.nodes, key=lambda node: node.milliseconds)
    scope = f" for {count(endpoints, 'endpoint')}" if endpoints else ""
    return (
        f"revision {realised.revision} is in effect{scope} on {count(len(times), 'node')}: "
        f"median {percentile(times, 50):.1f} ms, 99th percentile {percentile(times, 99):.1f} ms, "
        f"slowest {slowest.milliseconds:.1f} ms ({slowest.node})"
    ) + (f", of which {realised.storing_milliseconds:.1f} ms to store it" if realised.storing_milliseconds else "")


def describe_forecast(nodes: Sequence[NodeForecast]) -> Iterator[str]:
    """Yield a line for each of the nodes whose policy maps are fullest after a change."""
    for node in nodes[:SHOWN_NODES]:
        share, limit = 100 * node.peak / node.capacity, "at most " if node.is_upper_bound else ""
        names = f"; {count(node.name_patterns, 'name pattern')} in {count(node.name_states, 'state')}"
        yield (
            f"{node.node}: {limit}{count(node.entries, 'entry')}, {node.peak:,} during the update, "
            f"of {node.capacity:,} ({share:.1f} %){names if node.name_patterns else ''}"
        )
    if len(nodes) > SHOWN_NODES:
        usage = "lower usage or enough room" if nodes[-1].is_upper_bound else "lower usage"
        yield f"and {len(nodes) - SHOWN_NODES} more nodes with {usage}"


def diff(key: str, before: str, after: str) -> Iterator[str]:
    """Yield the lines of a unified diff of a policy's YAML."""
    return unified_diff(
        as_yaml(before).splitlines(keepends=True),
        as_yaml(after).splitlines(keepends=True),
        display_key(key) if before else "/dev/null",
        display_key(key) if after else "/dev/null",
    )


def as_yaml(document: str) -> str:
    """Convert a JSON document to YAML. An empty document gives an empty string."""
    return dump_yaml(decode_document(document)) if document else ""


async def find_cuts(session: Session, changes: Sequence[PolicyChange]) -> list[str]:
    """Return a warning about the flows that a change denies, and one about those that it resets."""
    changes = [each for each in changes if each.action is not ChangeAction.UNCHANGED]
    page = await try_lookup(_SUBJECT, session.call(RECORDER_FLOWS, ListFlows(limit=1))) if changes else None
    if page is None or not (page.flows or page.next):
        return []
    try:
        found = await _compare(session, changes)
    except (BadFlows, Refused, Unavailable) as error:
        warn(f"failed to look up {_SUBJECT}: {error}")
        return []
    uncertain = (
        [] if found.is_audited else [each for each in found.uncertain if each.uncertainty.startswith(PARTLY_DENIED)]
    )
    effects = {
        "deny": () if found.is_audited else found.newly_denied,
        "reset the open connections of": found.reset,
        "deny some node addresses in": uncertain,
    }
    return [f"the change would {effect} {_describe(flows)}" for effect, flows in effects.items() if flows]


async def _compare(session: Session, changes: Sequence[PolicyChange]) -> PolicyDiff:
    puts = []
    for change in (each for each in changes if each.after):
        kind, namespace, name = change.key.split("/", 2)
        puts.append(load_policy(PolicyObject(kind, namespace, name, change.after)))
    recorded = await read_recorded(session, quietly=True)
    policies = [*recorded.enforced.values(), *(each.policy for each in puts)]
    recorded = await with_live_state(session, recorded, policies)
    return recorded.compare(puts, [each.key for each in changes if each.action is ChangeAction.DELETED])


def _describe(flows: Sequence[FlowChange]) -> str:
    names = dict.fromkeys(f"{each.source} -> {each.destination} {each.port}/{each.protocol}" for each in flows)
    return f"{count(len(flows), 'recorded flow')}: {join_few(names)}; 'cilia policy diff' has the details"
