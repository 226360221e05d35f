"""``cilia policy list``, ``get`` and ``selectors``: show stored policies and their state."""

import argparse
import time
from collections.abc import AsyncIterator, Sequence
from typing import Any

import msgspec

from cilia.abi.enums import TierBits
from cilia.cli.commands.arguments import Parsers, add_names, add_output, add_scope, add_selector, command, qualify
from cilia.cli.commands.network.map_entries import describe_peer, describe_protocol
from cilia.cli.commands.origins import with_origins
from cilia.cli.commands.output import inform, warn
from cilia.cli.commands.policy.changes import as_yaml
from cilia.cli.commands.policy.names import NAME_HELP, find_named, select_keys
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age
from cilia.client.session import Session
from cilia.contracts import inspection
from cilia.contracts.agent import AGENT_POLICY_GET, EndpointPolicy, PolicyRule
from cilia.contracts.calls import Call, R
from cilia.contracts.direction import Direction
from cilia.contracts.inspection import Condition, InspectPolicies, PolicyState, SelectorUse
from cilia.contracts.layer7 import Unmatched
from cilia.contracts.origins import is_imported
from cilia.contracts.shared_sets import SHARED_SET
from cilia.contracts.tables import (
    NETWORK_MARK,
    NO_NAMES,
    POLICIES,
    PolicyEntry,
    PolicyKey,
    PolicyObject,
    family_port_of,
    policy_cookie,
    policy_name,
)
from cilia.model.policy.engine.mapstate import AUDITED_DEFAULT, NEEDS_AUTH
from cilia.model.policy.engine.tier_entries import FAMILY_PROTOCOL, decode_entry, name_list_of
from cilia.model.policy.explain.clauses import describe_clause, split_rule
from cilia.model.policy.language.left_out import LEFT_OUT, read_annotation
from cilia.model.policy.stored.recovery import decode_document
from cilia.runtime.errors import BadInput, Refused, Unavailable

BATCH_SIZES: dict[object, int] = {inspection.POLICY_STATES: 2000, inspection.POLICY_SELECTORS: 100}
"""Call -> maximum number of policies per request, so that the response fits in a NATS message."""


class PolicyView(PolicyState, frozen=True, kw_only=True):
    """A row of ``cilia policy list``."""

    kind: str
    namespace: str
    name: str
    state: str
    """``in force``, a comma-separated list of the policy's conditions, or ``unknown``."""
    author: str
    applied_ns: int
    owner: str
    file: str
    document: str
    traceparent: str
    prefixes: tuple[str, ...]
    left_out: str = ""
    """How the policy differs from the refused one that it replaces."""


def add_subcommands(group: Parsers) -> None:
    """Add the subcommands."""
    summary = "list policies, their state and how many endpoints each selects"
    listing = command(group, "list", with_session(show), summary, "  cilia policy list -n shop\n  cilia get cnp -A\n")
    get = command(
        group,
        "get",
        with_session(show_policy),
        "print one policy as YAML, show an endpoint's policy map, or list several policies",
        "  cilia policy get shop/allow-web\n  cilia policy get --endpoint shop/web\n",
    )
    get.add_argument("--endpoint", metavar="NAME", help="show the policy map entries of this endpoint")
    summary = "list policy selectors and how many endpoints each selects"
    selectors = command(
        group, "selectors", with_session(show_selectors), summary, "  cilia policy selectors shop/web\n"
    )
    for parser in (listing, get, selectors):
        add_names(parser, NAME_HELP)
        add_scope(parser)
        add_selector(parser)
    add_output(listing, list[PolicyView], "name")
    add_output(get, dict[str, Any] | EndpointPolicy | list[PolicyView], "name")
    add_output(selectors, list[SelectorUse])


async def _query_batches(session: Session, call: Call[InspectPolicies, R], keys: Sequence[str]) -> AsyncIterator[R]:
    for first in range(0, len(keys), BATCH_SIZES[call]):
        yield await session.call(call, InspectPolicies(tuple(keys[first : first + BATCH_SIZES[call]])))


async def show(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of policies."""
    known, output = await session.read(POLICIES), arguments.output
    keys, states = select_keys(arguments, known), dict[str, PolicyState]()
    if output.form == "name":
        output.table(("policy",), [(key,) for key in keys], empty="no policies")
        return
    try:
        async for some in _query_batches(session, inspection.POLICY_STATES, keys):
            states |= some.states
    except (Unavailable, Refused) as error:
        warn(f"failed to look up the state of the policies: {error}")
    views = [_build_view(known[key], states.get(key)) for key in keys]
    if output.is_data:
        output.data(views)
    else:
        columns = ("policy", "kind", "selects", "state", "author", "age", "watcher")
        rows = [(_format_row(key, view), is_imported(view.author)) for key, view in zip(keys, views, strict=True)]
        output.table(*with_origins(columns, rows), empty="no policies", extra=columns[4:])
        for key, view in zip(keys, views, strict=True):
            if view.left_out:
                warn(f"{policy_name(key)} is partly enforced: {view.left_out}")


def _build_view(row: PolicyObject, state: PolicyState | None) -> PolicyView:
    fields = msgspec.structs.asdict(row) | msgspec.structs.asdict(state or PolicyState())
    fields["left_out"] = read_annotation(row.document, LEFT_OUT)
    return msgspec.convert(fields | {"state": _describe_state(state) if state else "unknown"}, PolicyView)


def _describe_state(state: PolicyState) -> str:
    words = {Condition.PENDING: f"pending on {','.join(state.stragglers)}", Condition.OFF: "off (mode never)"}
    return ", ".join(words.get(each, each) for each in state.conditions) or "in force"


def _format_row(key: str, view: PolicyView) -> tuple[object, ...]:
    selects = "-" if view.selects is None else view.selects
    age = format_age(time.time() - view.applied_ns / 1e9) if view.applied_ns else "-"
    return policy_name(key), view.kind, selects, view.state, view.author or "-", age, view.owner or "-"


async def show_selectors(arguments: argparse.Namespace, session: Session) -> None:
    """Print the selectors of policies."""
    keys = select_keys(arguments, await session.read(POLICIES))
    uses = [use async for some in _query_batches(session, inspection.POLICY_SELECTORS, keys) for use in some.selectors]
    rows = ((policy_name(use.policy), use.field, use.selector, use.identities, use.endpoints) for use in uses)
    arguments.output.listing(uses, SelectorUse.__struct_fields__, rows, empty="no selectors", extra=("identities",))


async def show_policy(arguments: argparse.Namespace, session: Session) -> None:
    """Print one policy's document, an endpoint's policy map, or else the table of policies."""
    if arguments.endpoint and arguments.names:
        raise BadInput("policy get", "specify either a policy name or --endpoint, not both")
    if arguments.endpoint:
        await _show_entries(arguments, session)
    elif len(arguments.names) != 1 or arguments.output.form in ("name", "wide"):
        await show(arguments, session)
    else:
        known = await session.read(POLICIES)
        document = known[find_named(arguments, known, arguments.names[0])].document
        if arguments.output.is_data:
            arguments.output.data(decode_document(document))
        else:
            print(as_yaml(document), end="")


async def _show_entries(arguments: argparse.Namespace, session: Session) -> None:
    node, reference = await session.find_endpoint(qualify(arguments, arguments.endpoint))
    policy = await session.call_node(node, AGENT_POLICY_GET, reference)
    if arguments.output.is_data:
        arguments.output.data(policy)
        return
    names = {policy_cookie(key): policy_name(key) for key in await session.read(POLICIES)}
    names |= {rule.entry.cookie: "Docker networks" for rule in policy.rules if rule.key == NETWORK_MARK}
    rows = [
        (
            Direction.of(rule.key.egress),
            _format_verdict(rule.key, rule.entry),
            describe_peer(rule.key.identity),
            describe_protocol(0 if rule.key.port and not rule.key.port_bits else rule.key.protocol),
            {0: "any", 16: rule.key.port}.get(rule.key.port_bits, f"{rule.key.port}/{rule.key.port_bits}"),
            names.get(cookie, "-"),
            pattern,
        )
        for rule in sorted(policy.rules, key=lambda rule: str(rule.key))
        for pattern, cookie in _pattern_cells(rule)
    ]
    columns = ["direction", "verdict", "peer", "protocol", "port", "policy"]
    if any(rule.key.is_proxied for rule in policy.rules):
        columns.append("allows")
    elif any(rule.key.is_about_names for rule in policy.rules):
        columns.append("name")
    inform(f"endpoint {arguments.endpoint}, identity {policy.identity}, revision {policy.revision}")
    arguments.output.table(columns, [row[: len(columns)] for row in rows], empty="no entries: everything is denied")


def _pattern_cells(rule: PolicyRule) -> Sequence[tuple[str, int]]:
    """Return the last cell and the policy's cookie for each table row of an entry."""
    if layer7 := rule.entry.layer7:
        return [
            (describe_clause(clause) + (f", to {' or '.join(each.fqdns)}" if each.fqdns else ""), each.cookie)
            for each in layer7.rules
            for clause in split_rule(each)
        ] or [("nothing: the rules are too large", rule.entry.cookie)]
    if rule.entry.names == NO_NAMES or not (rule.key.is_about_names or rule.key.is_proxied):
        return [("-", rule.entry.cookie)]
    named = [(pattern or ".", cookie) for pattern, cookie in rule.entry.names]
    return named or [("unknown until the agent connects to NATS", 0)]


def _proxy_verdict(entry: PolicyEntry) -> str:
    """Describe an entry of HTTP and TLS rules, where ``deny`` requires authentication."""
    verdict = "proxy if authenticated" if entry.deny else "proxy"
    if entry.audit:
        verdict = "proxy, audit unless authenticated" if entry.deny else "proxy, audit"
    unmatched = entry.layer7.unmatched if entry.layer7 else Unmatched.DENY
    return verdict if unmatched is Unmatched.DENY else f"{verdict} ({unmatched} others)"


def _format_verdict(key: PolicyKey, entry: PolicyEntry) -> str:
    if key.is_proxied:
        return _proxy_verdict(entry)
    if key.identity == SHARED_SET:
        return "limits other pods"
    if entry.peer_set:
        return f"as {describe_peer(entry.peer_set)}"
    if key.is_domain_names:
        return f"name list {key.port}"
    if key.is_about_names:
        return "learn names" if entry.names == NO_NAMES else "allow"
    entry, bits = decode_entry(entry)
    if bits and key.protocol == FAMILY_PROTOCOL:
        return f"exception {key.port // 2}: {_plain_verdict(entry, bits)} for IPv{6 if key.port % 2 else 4}"
    if bits & TierBits.BY_FAMILY:
        return f"exception {family_port_of(bits, 4) // 2}, else {_plain_verdict(entry, bits)}"
    number = name_list_of(bits)
    return (f"allow name list {number}, else " if number else "") + _plain_verdict(entry, bits)


def _plain_verdict(entry: PolicyEntry, tier_bits: int) -> str:
    if entry.precedence in NEEDS_AUTH:
        return "audit unless authenticated" if entry.audit else "allow if authenticated"
    if entry.precedence == AUDITED_DEFAULT and entry.deny and not entry.audit:
        return "deny by default" if tier_bits & TierBits.UNMARKED else "audit if allowed"
    return "audit" if entry.audit else "deny" if entry.deny else "allow"
