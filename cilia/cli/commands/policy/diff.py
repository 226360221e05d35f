"""``cilia policy diff`` and ``unused``: evaluate policies against the recorded flows.

``diff`` shows the verdicts that a change would alter, and ``unused`` the rules that no flow
matched.
"""

import argparse
from collections.abc import Collection
from dataclasses import replace
from enum import StrEnum
from typing import assert_never

from msgspec import structs

from cilia.cli.commands.arguments import Parsers, add_namespace, add_output, add_repeatable, command
from cilia.cli.commands.output import Output, inform
from cilia.cli.commands.policy.egress_changes import (
    DiffManifests,
    egress_name,
    print_source_changes,
    split_policies,
    summarise_source_changes,
)
from cilia.cli.commands.policy.files import add_file_options, read_files
from cilia.cli.commands.policy.names import find_named
from cilia.cli.commands.policy.recorded import RecordedInput, add_flow_options, with_recorded
from cilia.client.formatting import count, format_time
from cilia.contracts.egress import EgressPolicy
from cilia.contracts.tables import policy_name
from cilia.model.policy.observed.comparison import SOME_NODES, THROUGH_GATEWAY, FlowChange, PolicyDiff
from cilia.model.policy.observed.egress import SourceChange, compare_sources
from cilia.model.policy.observed.families import ONE_FAMILY
from cilia.model.policy.observed.flows import with_names
from cilia.model.policy.observed.usage import RuleUse, count_rule_usage
from cilia.runtime.errors import BadInput, Unknown
from cilia.runtime.text.lists import join_few


class FailOn(StrEnum):
    """Changes of verdicts for which ``policy diff`` exits with 1."""

    DENIED = "denied"
    CUT = "cut"
    ALLOWED = "allowed"
    ANY = "any"
    NEVER = "never"

    def is_met(self, found: PolicyDiff) -> bool:
        """Return True if the diff contains a verdict change of this kind."""
        drops = any(each.is_dropped for each in found.source_changes)
        match self:
            case FailOn.DENIED:
                return bool(drops or found.newly_denied)
            case FailOn.CUT:
                return bool(drops or found.reset or (found.newly_denied and not found.is_audited))
            case FailOn.ALLOWED:
                return bool(found.newly_allowed)
            case FailOn.ANY:
                return bool(found.newly_denied or found.newly_allowed or found.source_changes)
            case FailOn.NEVER:
                return False
            case _:
                assert_never(self)


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    diff = command(
        subcommands,
        "diff",
        with_recorded(run_diff),
        "show the recorded flows whose verdict a policy change would alter",
        "  cilia policy diff -f new.yaml\n"
        "  cilia policy diff --delete shop/db --delete shop/web\n"
        "  # an egress gateway policy:\n  cilia policy diff --delete cegp/partner\n"
        "  # without a cluster:\n  cilia policy diff --flows flows.json --policies now/ -f new.yaml\n\n"
        "exit codes: 0 no verdict change matches --fail-on, 1 at least one does, 2 invalid input\n",
    )
    add_file_options(diff, required=False)
    add_namespace(diff)
    add_repeatable(diff, "--delete", metavar="NAME", help="simulate the deletion of this policy; repeatable")
    diff.add_argument(
        "--fail-on",
        type=FailOn,
        choices=tuple(FailOn),
        default=FailOn.DENIED,
        metavar="{denied,cut,allowed,any,never}",
        help="exit with code 1 if a flow's verdict changes to the given value; "
        "'cut' means that a flow is denied or its open connections are reset (default %(default)s)",
    )
    diff.add_argument(
        "--require-certain",
        action="store_true",
        help="also exit with code 1 if a verdict is uncertain",
    )
    add_flow_options(diff)
    add_output(diff, PolicyDiff)
    unused = command(
        subcommands,
        "unused",
        with_recorded(run_unused),
        "show rules that no recorded flow matched, and when the other rules last matched",
        "  cilia policy unused\n  cilia policy unused --since 7d --fail\n"
        "  # without a cluster:\n  cilia policy unused --flows flows.json --policies now/\n",
    )
    unused.add_argument("--fail", action="store_true", help="exit with code 1 if a rule is unused")
    add_flow_options(unused)
    add_output(unused, list[RuleUse])


def run_diff(arguments: argparse.Namespace, recorded: RecordedInput) -> int:
    """Evaluate the recorded flows before and after the change, and print the differences."""
    if not arguments.files and not arguments.delete:
        raise BadInput("policy diff", "specify new policies with -f, or policies to remove with --delete")
    if recorded.policies is None and arguments.delete:
        raise BadInput("--delete", "with --flows, specify the current policies with --policies")
    manifests = DiffManifests(arguments.namespace, True, arguments.strict)
    puts, egress_puts = split_policies(read_files(arguments, manifests) if arguments.files else {})
    egress_removes = {*filter(None, map(egress_name, arguments.delete))}
    removes = [
        find_named(arguments, recorded.policies or {}, name) for name in arguments.delete if not egress_name(name)
    ]
    found = recorded.compare([replace(put, policy=replace(put.policy, shadow=False)) for put in puts.values()], removes)
    if egress_puts or egress_removes:
        found = structs.replace(found, source_changes=_compare_egress(recorded, egress_puts.values(), egress_removes))
    if arguments.output.is_data:
        arguments.output.data(found)
    else:
        if puts or removes:
            print_diff(arguments.output, found)
        if egress_puts or egress_removes:
            print_source_changes(arguments.output, found.source_changes)
    for text in summarise_source_changes(found.source_changes):  # the web page shows these too
        inform(text)
    return int(arguments.fail_on.is_met(found) or (arguments.require_certain and bool(found.uncertain)))


def _compare_egress(
    recorded: RecordedInput, puts: Collection[EgressPolicy], removes: set[str]
) -> tuple[SourceChange, ...]:
    state = recorded.egress()
    if missing := removes - state.policies.keys():
        raise Unknown("egress gateway policy", min(missing), state.policies)
    return compare_sources(recorded.observed, state, puts, removes)


def print_diff(output: Output, found: PolicyDiff) -> None:
    """Print the changed verdicts as a table, with a summary."""
    columns = ("verdict", "source", "destination", "port", "count", "first seen", "last seen", "because of")
    rows = [("newly denied", *_format_cells(change)) for change in found.newly_denied]
    rows += [("reset", *_format_cells(change)) for change in found.reset]
    rows += [("newly audited", *_format_cells(change)) for change in found.newly_audited]
    rows += [("newly allowed", *_format_cells(change)) for change in found.newly_allowed]
    rows += [("uncertain", *_format_cells(change)) for change in found.uncertain]
    output.table(
        columns, rows, empty="no recorded flow changes its verdict", extra=("count", "last seen", "first seen")
    )
    if found.newly_denied and found.is_audited:
        inform("the cluster is in audit mode, so newly denied flows are only reported")
    elif any(not (each.query or each.request) for each in found.newly_denied):
        inform("the change cuts the open connections of newly denied flows")
    if found.reset:
        inform(f"the change resets the open connections of {count(len(found.reset), 'flow')}; clients must reconnect")
    inform(
        f"{count(len(found.newly_denied), 'flow')} newly denied, {len(found.newly_allowed)} newly allowed; unchanged: "
        f"{found.still_allowed.flows} allowed ({count(found.still_allowed.count, 'time')}), "
        f"{found.still_denied.flows} denied ({count(found.still_denied.count, 'time')})"
    )
    of_nodes = sum(SOME_NODES in each.uncertainty for each in found.uncertain)
    if of_nodes:
        inform(f"{count(of_nodes, 'flow')} uncertain: the name and the IP family of a flow's node are not recorded")
    if of_gateways := sum(THROUGH_GATEWAY in each.uncertainty for each in found.uncertain):
        inform(f"{count(of_gateways, 'flow')} uncertain: the routes that a gateway's client uses are not recorded")
    if of_requests := len(found.uncertain) - of_nodes - of_gateways:
        inform(
            f"{count(of_requests, 'flow')} uncertain: "
            "the verdict depends on HTTP requests, which are recorded only while a port is proxied, "
            "and without host, headers and query (docs/guides/http.md)"
        )


def _format_cells(change: FlowChange) -> tuple[object, ...]:
    because = [f"{policy_name(path.policy)} {path.rule}" for path in change.rules] or [
        f"{policy_name(key)} (default deny)" for key in change.isolated_by
    ]
    cause = join_few(because, shown=1) or "no longer isolated by any policy"
    doubt = f"{change.uncertainty}: {cause}" if ONE_FAMILY in change.uncertainty else change.uncertainty
    return (
        change.source,
        with_names(change.destination, change.destination_names, change.query, change.request),
        f"{change.port}/{change.protocol}",
        change.count,
        format_time(change.first_ns),
        format_time(change.last_ns),
        change.reset_reason or doubt or cause,
    )


def run_unused(arguments: argparse.Namespace, recorded: RecordedInput) -> int:
    """Print each rule with its last hit. With ``--fail``, return 1 if a rule is unused."""
    if recorded.policies is None:
        raise BadInput("--flows", "specify the current policies with --policies")
    uses = count_rule_usage(recorded.evaluator(recorded.enforced.values()), recorded.observed)
    unused = [use for use in uses if not use.flows]
    ordered = sorted(uses, key=lambda use: (use.last_ns, use.policy, use.rule))
    if arguments.output.is_data:
        arguments.output.data(ordered)
    else:
        rows = [_usage_cells(use) for use in ordered]
        arguments.output.table(("policy", "rule", "flows", "count", "last hit"), rows, empty="no rules")
        inform(f"{len(unused)} of {len(uses)} rules unused")
        if any(use.is_uncertain for use in uses):
            inform(
                "'uncertain' means that the rule depends on HTTP or TLS requests, or on parts of them, "
                "that are not recorded"
            )
    return int(arguments.fail and bool(unused))


def _usage_cells(use: RuleUse) -> tuple[object, ...]:
    last = "uncertain" if use.is_uncertain else format_time(use.last_ns)
    return policy_name(use.policy), f"{use.rule} {use.allows}".strip(), use.flows, use.count, last
