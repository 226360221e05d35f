"""``cilia policy shadow`` and ``promote``: preview and activate shadow policies.

A shadow policy is stored and evaluated against flows, but is not enforced.
"""

import argparse
import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from copy import copy
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_allow_unenforced, add_namespace, add_output, command, parse_count
from cilia.cli.commands.observe.record import add_addresses
from cilia.cli.commands.output import TerminalReporter, inform, say, warn
from cilia.cli.commands.policy.changes import add_change, store
from cilia.cli.commands.policy.diff import print_diff
from cilia.cli.commands.policy.names import NAME_HELP, find_named
from cilia.cli.commands.policy.recorded import (
    RecordedInput,
    add_flow_options,
    with_live_state,
    with_policies,
    with_recorded,
)
from cilia.cli.commands.session import with_session
from cilia.client.formatting import count
from cilia.client.session import Session
from cilia.contracts.flows import PolicyVerdict, ShadowVerdict, ShadowVerdicts
from cilia.contracts.tables import POLICIES, PolicyObject, policy_name
from cilia.model.policy.language.parse import decode_object, put_in_shadow
from cilia.model.policy.observed.comparison import FlowChange, PolicyDiff, change_policies
from cilia.model.policy.observed.evaluator import FlowEvaluator, is_audited
from cilia.model.policy.observed.families import ONE_FAMILY, as_observed, choose_family
from cilia.model.policy.observed.flows import name_of, with_names
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.errors import BadInput, Refused, Unavailable

MAX_PENDING: Final = 10_000
PAUSE_FACTOR: Final = 4
"""The pause after a batch, as a multiple of its duration. It limits the load on the cluster."""
MAX_PAUSE_SECONDS: Final = 5.0


class ShadowView(Struct, frozen=True):
    """A shadow policy, and the verdicts of recorded flows that it would change."""

    policy: str
    diff: PolicyDiff


class NotInShadow(BadInput):
    """The named policy is not in shadow mode."""

    def __init__(self, key: str) -> None:
        super().__init__(policy_name(key), "is not in shadow mode; use 'cilia policy apply --shadow' first")


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    shadow = command(
        subcommands,
        "shadow",
        run_shadow,
        "show the verdicts that shadow policies would give, for recorded or live flows",
        "  cilia policy apply -f new.yaml --shadow\n  cilia policy shadow\n  cilia policy shadow shop/new\n"
        "  cilia policy shadow --follow\n  cilia policy promote shop/new --wait\n",
    )
    shadow.add_argument(
        "name",
        nargs="?",
        help=f"name of a shadow policy, to list the flows that it would affect if enforced (format: {NAME_HELP})",
    )
    shadow.add_argument(
        "--follow", action="store_true", help="keep printing the verdicts that shadow policies would give to live flows"
    )
    shadow.add_argument("--count", type=parse_count, help="with --follow: exit after this many verdicts")
    add_flow_options(shadow)
    add_namespace(shadow)
    add_output(shadow, list[ShadowView] | ShadowVerdict)
    promote = command(
        subcommands,
        "promote",
        with_session(run_promote),
        "start enforcing a shadow policy",
        "  cilia policy promote shop/new --wait\n",
    )
    promote.add_argument("name", help=NAME_HELP)
    add_namespace(promote)
    add_allow_unenforced(promote)
    add_change(promote)


async def _find_in_shadow(arguments: argparse.Namespace, session: Session) -> tuple[str, PolicyObject]:
    known = await session.read(POLICIES)
    key = find_named(arguments, known, arguments.name)
    if not load_policy(known[key]).policy.shadow:
        raise NotInShadow(key)
    return key, known[key]


def run_shadow(arguments: argparse.Namespace) -> int | None:
    """Show the verdicts of recorded flows, or follow new ones."""
    if not arguments.follow:
        return with_recorded(show_verdicts)(arguments)
    if arguments.flows:
        raise BadInput("--follow", "needs a running cluster; cannot be combined with --flows")
    return with_session(follow_verdicts)(arguments)


def show_verdicts(arguments: argparse.Namespace, recorded: RecordedInput) -> None:
    """Evaluate the recorded flows once for each shadow policy, as if that policy were enforced."""
    shadows = recorded.shadows
    if arguments.name:
        key = find_named(arguments, recorded.policies or {}, arguments.name)
        if key not in shadows:
            raise NotInShadow(key)
        shadows = {key: shadows[key]}
    found = {
        key: recorded.compare_with(change_policies(recorded.enforced, [policy], ()), recorded)
        for key, policy in sorted(shadows.items())
    }
    if arguments.output.is_data:
        arguments.output.data([ShadowView(*each) for each in found.items()])
    elif arguments.name:
        print_diff(arguments.output, next(iter(found.values())))
    else:
        columns = ("policy in shadow", "would deny", "times", "would allow", "times")
        rows = [
            (policy_name(key), *_totals(each.newly_denied), *_totals(each.newly_allowed)) for key, each in found.items()
        ]
        arguments.output.table(columns, rows, empty="no shadow policies")
        for key, each in found.items():
            if each.newly_audited:
                inform(
                    f"audit mode would forward {count(len(each.newly_audited), 'flow')} that {policy_name(key)} denies"
                )
            if each.reset:
                inform(f"{policy_name(key)} would reset the open connections of {count(len(each.reset), 'flow')}")
            if each.uncertain:
                inform(
                    f"{count(len(each.uncertain), 'flow')} with an uncertain verdict; "
                    f"see 'cilia policy shadow {policy_name(key)}'"
                )


def _totals(changes: tuple[FlowChange, ...]) -> tuple[int, int]:
    return len(changes), sum(change.count for change in changes)


async def follow_verdicts(arguments: argparse.Namespace, session: Session) -> None:
    """Print the verdicts of shadow policies as the recorder publishes them."""
    key = (await _find_in_shadow(arguments, session))[0] if arguments.name else ""
    shown = 0
    async with aclosing(stream_verdicts(session, key)) as verdicts:
        async for verdict in verdicts:
            if arguments.output.is_data:
                arguments.output.item(verdict)
            else:
                say(describe_verdict(verdict))
            shown += 1
            if shown == arguments.count:
                return


def describe_verdict(verdict: ShadowVerdict) -> str:
    """Return a shadow verdict as one line."""
    flow = verdict.flow
    now, then = ("ALLOWED" if allowed else "DENIED" for allowed in (verdict.allowed, verdict.would_be))
    would = "as before" if now == then else f"would be {then}"
    if verdict.is_audited:
        would = "would be denied, but forwarded in audit mode"
    if verdict.uncertainty:
        would = f"uncertain ({verdict.uncertainty})"
    destination = with_names(name_of(flow.destination), flow.destination.names, request=str(flow.request or ""))
    peers = f"{name_of(flow.source)} -> {destination} {flow.port}/{flow.protocol}"
    return f"{peers} {now}, {would}, {flow.count} times: {', '.join(verdict.policies)}"


async def run_promote(arguments: argparse.Namespace, session: Session) -> int:
    """Start enforcing a shadow policy, by removing its shadow annotation."""
    key, row = await _find_in_shadow(arguments, session)
    document = put_in_shadow(decode_object(row), False).document
    return await store(arguments, session, documents=[document], cause="promote", based_on={key: row})


class _OnceReporter(TerminalReporter):
    """Prints each message once, although every batch repeats the lookups."""

    def __init__(self) -> None:
        self._printed: set[str] = set()

    def inform(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            inform(text)

    def warn(self, text: str) -> None:
        self.inform(f"warning: {text}")


async def stream_verdicts(session: Session, key: str) -> AsyncGenerator[ShadowVerdict, None]:
    """Yield the verdicts of the shadow policy ``key``, or of all shadow policies if it is empty.

    The recorder evaluates only the rules. It knows neither audit mode, nor encryption, nor the
    addresses of pods.
    """
    pending, now, quiet = (
        asyncio.Queue[ShadowVerdict | None](MAX_PENDING),
        asyncio.get_running_loop().time,
        copy(session),
    )
    quiet.reporter = _OnceReporter()

    async def receive() -> None:
        async for report in session.listen(session.bus.subjects.shadow(), ShadowVerdicts):
            for each in report.verdicts:
                if not key or key in each.policies:
                    await pending.put(each)

    receiving = asyncio.create_task(receive())
    receiving.add_done_callback(lambda _: None if pending.full() else pending.put_nowait(None))
    try:
        while not receiving.done() and (first := await pending.get()):
            batch, began = [first, *filter(None, (pending.get_nowait() for _ in range(pending.qsize())))], now()
            try:
                batch = await _correct(quiet, batch)
            except (Refused, Unavailable) as error:
                warn(f"failed to read the state of the cluster, so these verdicts follow only the rules: {error}")
            for each in batch:
                yield each
            await asyncio.sleep(min(PAUSE_FACTOR * (now() - began), MAX_PAUSE_SECONDS))
        await receiving
    finally:
        receiving.cancel()
        await asyncio.gather(receiving, return_exceptions=True)


async def _correct(session: Session, batch: Sequence[ShadowVerdict]) -> list[ShadowVerdict]:
    """Replace the verdicts that the cluster's state changes. The others stay as they arrived."""
    rows = await session.read(POLICIES)
    if not any(load_policy(row).policy.shadow for row in rows.values()):  # promoted or deleted meanwhile
        return [*batch]
    flows = await add_addresses(session, [each.flow for each in batch])
    recorded = await with_policies(session, flows, rows, quietly=True)
    sets = recorded.enforced.values(), (recorded.enforced | recorded.shadows).values()
    live = await with_live_state(session, recorded, sets[1])
    by_rules = [FlowEvaluator(each, live.options, live.services()) for each in sets]
    exact = [live.evaluator(each, audit=live.audit, pods=live.audited_pods()) for each in sets]
    corrected = []
    for verdict, flow in zip(batch, flows, strict=True):
        reported, _ = choose_family(as_observed(verdict.flow), *by_rules)
        variant, note = choose_family(as_observed(flow), *exact)
        old, new = (each.evaluate_recorded(reported).allowed for each in by_rules)
        now, then = (each.evaluate_recorded(variant) for each in exact)
        allowed = verdict.allowed if now.allowed == old else now.allowed
        would_be = verdict.would_be if then.allowed == new else then.allowed
        found = replace(verdict, allowed=allowed, would_be=would_be, is_audited=would_be and is_audited(then))
        if note or ONE_FAMILY in found.uncertainty:
            found = replace(found, uncertainty=note)
        if allowed and flow.verdict is PolicyVerdict.DENIED:
            doubt = "the node denied it although the rules allow it; see 'cilia policy explain'"
            found = replace(found, allowed=False, uncertainty=doubt if would_be else found.uncertainty)
        corrected.append(found)
    return corrected
