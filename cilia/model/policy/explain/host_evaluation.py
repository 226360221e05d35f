"""Evaluates flows against the host policies of one node."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache, lru_cache

from cilia.contracts.explanations import RulePath, VerdictReason
from cilia.contracts.labels import NODE, Label
from cilia.contracts.node_labels import HOSTNAME_LABEL
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.host_denials import denials_of_pods
from cilia.model.policy.engine.hosts import host_policies_of, selects_node
from cilia.model.policy.engine.node_criteria import API_SERVER, HOST_LABEL
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.peer_classes import HOST
from cilia.model.policy.engine.reserved import labels_of_prefix, world_identity
from cilia.model.policy.engine.rules import EVERYTHING, Policy, Prefix, Spec
from cilia.model.policy.engine.selectors import ANY_POD, Peer, make_peer
from cilia.model.policy.engine.service_peers import with_peers
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import FlowEnd
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.side_verdict import SideVerdict
from cilia.model.policy.explain.subject_rules import SubjectRules, subject_rules
from cilia.model.policy.explain.tiers import NO_TIERS


@dataclass(frozen=True, eq=False, slots=True)
class HostRules:
    """The content of a host version: policies whose ``specs`` all apply to the node."""

    policies: tuple[Policy, ...] = ()
    audit: bool = False


class RuleSelector:
    """Finds the rules that some policies give to nodes. Nodes with equal rules share one object."""

    def __init__(self, policies: Iterable[Policy], mode: Mode, *, audit: bool) -> None:
        self._policies = [each for each in policies if (each.host_specs or each.group) and mode is not Mode.NEVER]
        self._audit = audit
        self._known: dict[tuple[bool, ...], HostRules] = {}

    def select(self, labels: Mapping[str, str]) -> HostRules:
        """Return the rules of a node that has some labels."""
        key = tuple(selects_node(spec, labels) for policy in self._policies for spec in policy.host_specs)
        if key not in self._known:
            self._known[key] = HostRules(host_policies_of(self._policies, labels), self._audit)
        return self._known[key]


def host_rule_paths(engine: Engine) -> Iterator[RulePath]:
    """Yield every rule of the stored host policies that can match something."""
    policies = {key: Policy(key, engine.policy(key).host_specs) for key in engine.host_policies}
    return Evaluator(engine, policies=policies).rules


@lru_cache(maxsize=8192)
def host_subject(node: str, hostname: str = "") -> FlowEnd:
    """Return a node as the subject of its host policy."""
    labels = frozenset({HOST_LABEL, Label(NODE, HOSTNAME_LABEL, hostname or node)})
    return FlowEnd(node, make_peer(HOST, labels), is_subject=True)


class HostEvaluator(Evaluator):
    """Evaluates a node's side of flows. The engine only provides peers and Services."""

    def __init__(self, engine: Engine, rules: HostRules) -> None:
        super().__init__(engine, policies={each.key: with_peers(each, engine.services) for each in rules.policies})
        self._mode = Mode.DEFAULT  # the mode "always" isolates only pods
        self._is_audited, self._audits = rules.audit, dict.fromkeys((False, True), rules.audit)
        self._all = subject_rules([*self.specs], False)
        self._enforced = subject_rules([] if rules.audit else [(key, spec.enforced) for key, spec in self.specs], False)
        self._prefixes = {prefix for policy in self._policies.values() for prefix in policy.prefixes}
        self._lengths = sorted({prefix.prefixlen for prefix in self._prefixes}, reverse=True)
        self._peer_of = cache(self._make_peer)

    @property
    def specs(self) -> Iterator[tuple[str, Spec]]:
        """The version's specs. They apply even if the node no longer has their labels."""
        return ((key, replace(spec, subject=EVERYTHING)) for key, spec in super().specs)

    def rules_for(self, subject: FlowEnd) -> SubjectRules:
        """Return all rules of the version."""
        return self._all

    def evaluate_side(self, subject: FlowEnd, peer: FlowEnd, packet: Packet, *, egress: bool) -> SideVerdict:
        """Return the verdict of the rules, without considering guarded flows."""
        if peer.peer.identity == HOST:
            return SideVerdict(True, VerdictReason.NOT_ENFORCED)
        peer = self.relabel(peer)
        full = self._evaluate_rules(self._all, subject, peer, packet, egress=egress, tiers=NO_TIERS)
        if full.allowed:
            return full
        enforced = self._evaluate_rules(self._enforced, subject, peer, packet, egress=egress, tiers=NO_TIERS)
        return replace(full, allowed=True, audited=True) if enforced.allowed else enforced

    def evaluate_snapshot(self, subject: FlowEnd, pod: FlowEnd, packet: Packet, *, egress: bool) -> SideVerdict:
        """Return the verdict of the version's snapshot, which does not tell pods apart."""
        policies = (
            replace(policy, specs=(*policy.specs, Spec(EVERYTHING, tuple(denials_of_pods(policy)), False, False)))
            for policy in self._policies.values()
        )
        rules = HostRules(tuple(self._policies.values() if self._is_audited else policies), self._is_audited)
        unlabelled = Peer(pod.peer.identity, {})  # only rules for any peer apply to a remote cluster's pod
        peer = unlabelled if pod.peer.cluster else self.engine.peer(ANY_POD) or unlabelled
        return HostEvaluator(self.engine, rules).evaluate_side(subject, replace(pod, peer=peer), packet, egress=egress)

    def relabel(self, end: FlowEnd) -> FlowEnd:
        """Label an external address by this version's prefixes, which may no longer be stored."""
        if (address := end.address) is None:
            return end
        covering = (address.supernet(new_prefix=length) for length in self._lengths if length <= address.prefixlen)
        prefix = next((each for each in covering if each in self._prefixes), None) or address.supernet(new_prefix=0)
        return replace(end, peer=self._peer_of(prefix, (API_SERVER.source, API_SERVER.key) in end.peer.labels))

    def _make_peer(self, prefix: Prefix, is_api_server: bool) -> Peer:
        dual_stack = self.engine.options.dual_stack
        labels = labels_of_prefix(prefix, dual_stack=dual_stack)
        return make_peer(
            world_identity(prefix, dual_stack=dual_stack), labels | {API_SERVER} if is_api_server else labels
        )
