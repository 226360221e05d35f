"""Finds the recorded flows whose verdict would differ between two sets of policies."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Final

from msgspec import structs

from cilia.contracts.explanations import RulePath
from cilia.contracts.layer7 import Layer7
from cilia.contracts.messages import Message
from cilia.contracts.protocols import IpProtocol, protocol_name
from cilia.model.http.matching import Request, match_request
from cilia.model.http.precedence import keeps_termination
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.explain.clauses import ProxyRules
from cilia.model.policy.explain.side_verdict import Evaluation, SideVerdict
from cilia.model.policy.observed.egress import SourceChange
from cilia.model.policy.observed.evaluator import FlowEvaluator, is_audited
from cilia.model.policy.observed.families import choose_family
from cilia.model.policy.observed.flows import ObservedFlow, name_of
from cilia.model.policy.observed.node_ends import NodeEnds
from cilia.model.policy.observed.pod_ends import PodEnds
from cilia.model.policy.observed.uncertainty import find_uncertainty, may_allow_more
from cilia.runtime.text.lists import join_few

SOME_NODES: Final = "only for some node addresses"
PARTLY_DENIED: Final = f"denied {SOME_NODES}"
THROUGH_GATEWAY: Final = "the gateway denies its requests for"
MAX_NAMED: Final = 3


class FlowChange(Message, frozen=True):
    """Recorded flows whose verdict changes.

    Attributes:
        recorded: The latest recorded verdict.
        rules: The deciding rules after the change, if any.
        isolated_by: Keys of the policies that deny by default after the change.
        count, first_ns, last_ns: As recorded.
        query: If set, the flows are DNS queries for this name.
        request: If set, the flows are such HTTP requests or TLS connections.
        uncertainty: Why the record does not show the verdict after the change.
        reset_reason: Why the change resets the flows' open connections.
    """

    source: str
    destination: str
    source_labels: tuple[str, ...]
    destination_labels: tuple[str, ...]
    protocol: str
    port: int
    recorded: str
    rules: tuple[RulePath, ...]
    isolated_by: tuple[str, ...]
    count: int
    first_ns: int
    last_ns: int
    destination_names: tuple[str, ...] = ()
    query: str = ""
    request: str = ""
    uncertainty: str = ""
    reset_reason: str = ""


class Tally(Message, frozen=True):
    """Number of distinct flows, and how often they were seen."""

    flows: int
    count: int


class PolicyDiff(Message, frozen=True):
    """Effect of a change of policies on recorded flows; the most frequent come first."""

    newly_denied: tuple[FlowChange, ...]
    newly_allowed: tuple[FlowChange, ...]
    still_allowed: Tally
    still_denied: Tally
    uncertain: tuple[FlowChange, ...] = ()
    """Flows whose verdict may change, depending on something that is not recorded."""
    reset: tuple[FlowChange, ...] = ()
    """Flows that can connect after the change, but whose open connections are reset."""
    is_audited: bool = False
    """The cluster stays in audit mode, so denied flows are only reported."""
    newly_audited: tuple[FlowChange, ...] = ()
    """Flows of ``still_allowed`` that pass after the change only because of audit mode."""
    source_changes: tuple[SourceChange, ...] = ()
    """Flows that egress gateway policies would give another source address, or drop."""


def compare(
    flows: Sequence[ObservedFlow], before: FlowEvaluator | None, after: FlowEvaluator, nodes: NodeEnds | None = None
) -> PolicyDiff:
    """Evaluate recorded flows before and after a policy change.

    Args:
        before: The previous policies. If None, the recorded verdicts are used instead.
        nodes: If None, nodes keep their recorded labels.

    Raises:
        BadFlows: A flow's source or destination is invalid.
    """
    denied: list[FlowChange] = []
    allowed: list[FlowChange] = []
    uncertain: list[FlowChange] = []
    reset: list[FlowChange] = []
    audited: list[FlowChange] = []
    same: dict[bool, list[ObservedFlow]] = {True: [], False: []}
    for evaluator in filter(None, (before, after)):
        evaluator.follow_gateways(flows)
    at_gateways = {id(flow): reason for flow, reason in find_denied_clients(flows, before, after)}
    pods = PodEnds((*after.policies, *(before.policies if before else ())))
    for flow in flows:
        variant, doubt = _choose_node(nodes.variants(flow) if nodes else {}, before, after) or (flow, "")
        variant, of_pods = pods.choose(variant, before, after)
        variant, note = choose_family(variant, before, after)
        old, evaluated = before.evaluate_recorded(variant) if before else None, after.evaluate_recorded(variant)
        passed, uncertainty = _baseline_verdict(flow, old, evaluated)
        doubt = doubt or (at_gateways.get(id(flow), "") if passed and evaluated.allowed else "")
        if before and old and (reason := _find_reset(variant, (before, after), old, evaluated)):
            reset.append(structs.replace(_flow_change(flow, evaluated), reset_reason=reason))
        if doubt or (uncertainty and (passed or flow.request)):
            uncertain.append(structs.replace(_flow_change(flow, evaluated), uncertainty=doubt or uncertainty))
        elif evaluated.allowed == passed or (evaluated.is_assumed and not uncertainty):
            same[passed].append(flow)
            if passed and old and is_audited(evaluated) and not is_audited(old):
                audited.append(_flow_change(flow, evaluated, only_audited=True))
        else:
            change = structs.replace(_flow_change(flow, evaluated), uncertainty=note or of_pods)
            (allowed if evaluated.allowed else denied).append(change)
    return PolicyDiff(
        tuple(denied),
        tuple(allowed),
        _sum_flows(same[True]),
        _sum_flows(same[False]),
        tuple(uncertain),
        tuple(reset),
        newly_audited=tuple(audited),
    )


def _choose_node(
    variants: Mapping[str, ObservedFlow], before: FlowEvaluator | None, after: FlowEvaluator
) -> tuple[ObservedFlow, str] | None:
    """Return the variant of a node's flow to report, and why its verdict is uncertain."""
    if not variants:
        return None
    old = {name: before.evaluate_recorded(each).allowed if before else each.passed for name, each in variants.items()}
    likely = [name for name, each in variants.items() if old[name] == each.passed] or [*variants]
    changed = [name for name in likely if after.evaluate_recorded(variants[name]).allowed != old[name]]
    if len(changed) in (0, len(likely)):
        return variants[likely[0]], ""
    verdict = PARTLY_DENIED if old[changed[0]] else f"allowed {SOME_NODES}"
    return variants[changed[0]], f"{verdict}, such as {changed[0]}"


def _find_reset(
    flow: ObservedFlow, evaluators: tuple[FlowEvaluator, FlowEvaluator], old: Evaluation, new: Evaluation
) -> str:
    """Return why the open connections of a flow that stays allowed are reset; empty if not."""
    packet, (before, after) = flow.packet, evaluators
    if packet.protocol != IpProtocol.TCP or packet != packet.connection or not (old.allowed and new.allowed):
        return ""
    if after.needs_dns_rule(flow) and not before.has_dns_rule(flow):
        return "first DNS rule"
    return find_envoy_reset(old, new)


def _baseline_verdict(flow: ObservedFlow, before: Evaluation | None, after: Evaluation) -> tuple[bool, str]:
    """Return whether a flow passes before a change, and why its verdict after it is uncertain."""
    if before is None or before.is_assumed:
        # Only the record shows whether the assumption holds. If it held for some, those change.
        passed = not after.allowed if flow.is_mixed and before else flow.passed
        if before and not passed and may_allow_more(before, after):
            before = None
    else:
        passed = before.allowed
    is_known = flow.has_requests and not flow.request
    return passed, "" if is_known else find_uncertainty(before, after, flow.packet)


def change_policies(base: Mapping[str, Policy], puts: Iterable[Policy], removes: Iterable[str]) -> list[Policy]:
    """Return a set of policies with some written, and others removed."""
    gone = set(removes)
    changed = {key: policy for key, policy in base.items() if key not in gone}
    return list((changed | {policy.key: policy for policy in puts}).values())


def _flow_change(flow: ObservedFlow, evaluated: Evaluation, *, only_audited: bool = False) -> FlowChange:
    sides = evaluated.deciding
    deciding = [side for side in sides if (side.audited if only_audited else side.allowed == evaluated.allowed)]
    return FlowChange(
        name_of(flow.source),
        name_of(flow.destination),
        flow.source.labels,
        flow.destination.labels,
        protocol_name(flow.packet.protocol),
        flow.packet.port,
        flow.verdict,
        tuple(rule for side in deciding for rule in side.rules or (side.passed_by if side.allowed else ())),
        tuple(dict.fromkeys(key for side in deciding for key in side.isolated_by)),
        flow.count,
        flow.first_ns,
        flow.last_ns,
        flow.destination.names,
        flow.packet.query,
        str(flow.request or ""),
    )


def _sum_flows(flows: Sequence[ObservedFlow]) -> Tally:
    return Tally(len(flows), sum(flow.count for flow in flows))


def find_envoy_reset(before: Evaluation, after: Evaluation) -> str:
    """Return why HTTP or TLS rules end a flow's open connections; empty if they do not.

    An open connection cannot enter a proxy (bpf/lib/policy/proxied.h), and Envoy cannot change how
    it treats a connection's TLS (services/proxy/moves.py).
    """
    for direction, old, new in zip(("egress", "ingress"), before, after, strict=True):
        if new.proxied and not old.proxied:
            return f"first HTTP or TLS rule for {direction}"
        if _changes_processing(old, new):
            return f"TLS handling changes for {direction}"
    return ""


def _changes_processing(old: SideVerdict, new: SideVerdict) -> bool:
    return old.proxied != new.proxied and _differ(old.proxied, new.proxied, old.denies_unmatched)


@lru_cache(maxsize=256)
def _differ(before: ProxyRules, after: ProxyRules, denies_unmatched: bool) -> bool:
    """Return True if Envoy has accepted some kind of connection that it must treat differently."""
    policies = [Layer7(tuple(rule for _, rule in rules)) for rules in (before, after)]
    if not keeps_termination(*policies):
        return True
    names = {name.replace("*", "_") for each in policies for rule in each.rules for name in rule.server_names}
    for hello in (Request(tls=False), *(Request(server_name=name, tls=True) for name in ("", *names))):
        old, new = (match_request(each, hello) for each in policies)
        if old.is_refused or (denies_unmatched and not old.rule and not old.is_inspected):
            continue
        if (old.terminating, old.originating) != (new.terminating, new.originating):
            return True
        if new.is_inspected and not old.is_inspected:
            return True
    return False


def find_denied_clients(
    flows: Sequence[ObservedFlow], before: FlowEvaluator | None, after: FlowEvaluator
) -> Iterator[tuple[ObservedFlow, str]]:
    """Yield the flows to a gateway that may lose some of their requests, each with the reason.

    The record has a client's connection and the gateway's, but not which route joined them.
    """
    for flow in (each for each in flows if each.passed and each.packet == each.packet.connection):
        if denied := after.split_backends(flow)[0]:
            old = {*map(id, before.split_backends(flow)[0])} if before else set()
            if names := sorted({name_of(each.destination) for each in denied if id(each) not in old}):
                yield flow, f"{THROUGH_GATEWAY} {join_few(names, MAX_NAMED)}"
