"""Counts the recorded flows that each policy rule decides, so that unused rules can be found."""

from collections.abc import Iterable, Iterator, Sequence

from cilia.contracts.explanations import RulePath
from cilia.contracts.flows import PolicyVerdict
from cilia.contracts.gateway_denials import is_admission_key
from cilia.contracts.messages import Message
from cilia.contracts.networks import is_network_key
from cilia.model.policy.explain.clauses import Clause, clauses_of, describe_clause
from cilia.model.policy.explain.side_verdict import SideVerdict
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.families import family_variants
from cilia.model.policy.observed.flows import ObservedFlow
from cilia.model.policy.observed.uncertainty import may_hide_use


class RuleUse(Message, frozen=True):
    """Use of one rule by recorded flows.

    Attributes:
        flows: Distinct recorded flows that it matches and decides; 0: it is unused.
        count: How often they were seen.
        last_ns: When one was seen last, Unix time; 0: never.
        allows: If set, this is about one HTTP rule or server name within the rule.
        is_uncertain: The flows may use it, but the record does not show that any did.
    """

    policy: str
    rule: str
    flows: int = 0
    count: int = 0
    last_ns: int = 0
    allows: str = ""
    is_uncertain: bool = False


def count_rule_usage(evaluator: FlowEvaluator, flows: Sequence[ObservedFlow]) -> list[RuleUse]:
    """Return the use of every rule, by policy and path.

    A flow does not count for an allow rule that a deny rule overrules. It does not count for an
    ingress rule if egress denies it.

    Raises:
        BadFlows: A flow's source or destination is invalid.
    """
    hits: dict[RulePath | Clause, list[ObservedFlow]] = {rule: [] for rule in evaluator.rules}
    hits |= {clause: [] for clause in evaluator.clauses if clause.path in hits}
    if any(flow.source.node or flow.destination.node for flow in flows):  # the host firewall is in use
        hits |= {rule: [] for rule in evaluator.host_rules}
    certain: set[RulePath | Clause] = set()
    evaluator.follow_gateways(flows)
    for flow in flows:
        by_family = [
            {use for side in evaluator.evaluate_recorded(each).deciding for use in _used_rules(flow, side)}
            for each in family_variants(flow, evaluator)
        ]
        uses = set.union(*by_family, _find_backend_rules(evaluator, flow))
        for used in {used for used, _ in uses}:
            hits[used].append(flow)
        certain.update(used for used, is_certain in uses if is_certain)
    return [_summarise_use(used, deciding, is_certain=used in certain) for used, deciding in hits.items()]


def _find_backend_rules(evaluator: FlowEvaluator, flow: ObservedFlow) -> set[tuple[RulePath | Clause, bool]]:
    """Return the rules that a flow may use behind a gateway. Its route is not recorded."""
    backends = evaluator.split_backends(flow)[1] if flow.passed else ()
    sides = (evaluator.evaluate(flow.source, each.destination, each.packet).egress for each in backends)
    return {(rule, False) for side in sides if side.allowed for rule in side.rules if not is_admission_key(rule.policy)}


def _used_rules(flow: ObservedFlow, side: SideVerdict) -> Iterator[tuple[RulePath | Clause, bool]]:
    """Yield the rules and clauses that a flow uses on one side, and whether that is certain."""
    yield from _with_certainty(side.passed_by, is_certain=True)
    if side.request:
        clauses = side.request.clauses
        is_certain = not side.request.assumption or (len(clauses) == 1 and flow.verdict is PolicyVerdict.ALLOWED)
        yield from _with_certainty(side.rules, clauses, is_certain=is_certain)
        if (request := flow.request) and (request.path_pattern or "*" in request.server_name):
            hidden = {each for each in clauses_of(side.proxied) if may_hide_use(request, each)} - {*clauses}
            paths = {each.path for each in hidden} - {*side.rules}
            yield from _with_certainty(paths, hidden, is_certain=False)
    elif not side.proxied:
        yield from (
            (each, True) for each in side.rules if not (is_network_key(each.policy) or is_admission_key(each.policy))
        )
    elif not flow.has_requests:
        yield from _with_certainty(side.lifted_by, is_certain=True)
        yield from _with_certainty({*side.rules} - {*side.lifted_by}, clauses_of(side.proxied), is_certain=False)


def _with_certainty(*groups: Iterable[RulePath | Clause], is_certain: bool) -> Iterator[tuple[RulePath | Clause, bool]]:
    return ((each, is_certain) for group in groups for each in group)


def _summarise_use(used: RulePath | Clause, flows: list[ObservedFlow], *, is_certain: bool) -> RuleUse:
    rule, allows = (used.path, describe_clause(used.rule)) if isinstance(used, Clause) else (used, "")
    last, count = max((flow.last_ns for flow in flows), default=0), sum(flow.count for flow in flows)
    return RuleUse(rule.policy, rule.rule, len(flows), count, last, allows, bool(flows) and not is_certain)
