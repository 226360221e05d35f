"""Evaluates many flows against one set of policies, and returns the deciding rules.

Like ``cilia policy explain``, it works on the rules instead of policy map entries. It caches the
rules that apply to each workload and each selector match, so 100,000 flows between a few hundred
workloads take seconds.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from cilia.contracts.direction import Direction
from cilia.contracts.explanations import RulePath, VerdictReason
from cilia.model.policy.engine.authentication import can_authenticate
from cilia.model.policy.engine.engine import INIT, Engine
from cilia.model.policy.engine.mapstate import Match, broader_matches, expand_rule, lookup_in
from cilia.model.policy.engine.networks import network_spec_of
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.peer_classes import HOST
from cilia.model.policy.engine.port_ranges import PORT_BITS
from cilia.model.policy.engine.probes import is_probe
from cilia.model.policy.engine.rules import Action, Policy, Rule, Selector, Spec, Tier
from cilia.model.policy.engine.selectors import Peer, selects
from cilia.model.policy.engine.tiers import Step
from cilia.model.policy.explain.clauses import Clause, clauses_of
from cilia.model.policy.explain.flow_ends import FlowEnd
from cilia.model.policy.explain.names import matches_any
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.prohibited import is_prohibited
from cilia.model.policy.explain.side_verdict import (
    Evaluation,
    SideVerdict,
    distinct_paths,
    evaluate_proxied,
    with_baseline,
    with_path,
)
from cilia.model.policy.explain.subject_rules import SubjectRules, allows_all_queries, subject_rules
from cilia.model.policy.explain.tiers import (
    NO_TIERS,
    TierOutcomes,
    matching_steps,
    override_rules,
    tiered_rules,
    walk_tiers,
)


class Evaluator:
    """Evaluates flows against fixed policies. Reuse the same parties to benefit from its caches.

    Args:
        audited: The directions whose subjects are endpoints in audit mode.
        is_unencrypted: The flows travel between nodes in clear text, so no pod is authenticated.
        policies: Replaces the engine's policies.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        audited: Container[Direction] = (),
        is_unencrypted: bool = False,
        policies: Mapping[str, Policy] | None = None,
    ) -> None:
        self.engine = engine
        self._is_unencrypted = is_unencrypted
        self._audits = {egress: engine.audit or Direction.of(egress) in audited for egress in (False, True)}
        self._mode = engine.mode
        self._policies = engine.policies if policies is None else policies
        self._applying: dict[Peer, SubjectRules] = {}
        self._steps: dict[tuple[Peer, Peer, Packet, bool, int], list[Step]] = {}
        self._selects: dict[tuple[int, Peer], bool] = {}
        self._covering: dict[tuple[bool, Packet], frozenset[Match]] = {}
        self._matches: dict[tuple[int, Peer], frozenset[Match]] = {}  # by id(); the rules outlive this cache

    @property
    def specs(self) -> Iterator[tuple[str, Spec]]:
        """Every spec, with the key of its policy."""
        return ((key, spec) for key, policy in sorted(self._policies.items()) for spec in policy.specs)

    @property
    def rules(self) -> Iterator[RulePath]:
        """Every rule that can match something, once."""
        for key, policy in sorted(self._policies.items()):
            paths = (
                rule.path
                for spec in policy.specs
                for rule in spec.rules
                if rule.peers != () or rule.services or rule.fqdns
            )
            yield from (RulePath(key, path) for path in dict.fromkeys(paths))

    @property
    def clauses(self) -> tuple[Clause, ...]:
        """Every clause of the HTTP and TLS rules."""
        return clauses_of(
            (RulePath(key, rule.path), rule.layer7)
            for key, policy in sorted(self._policies.items())
            for spec in policy.specs
            for rule in spec.rules
            if rule.layer7
        )

    def evaluate(self, source: FlowEnd, destination: FlowEnd, packet: Packet) -> Evaluation:
        """Return the verdict on a flow."""
        egress = self.evaluate_side(source, destination, packet, egress=True)
        return Evaluation(egress, self.evaluate_side(destination, source, egress.forwarded(packet), egress=False))

    def evaluate_side(self, subject: FlowEnd, peer: FlowEnd, packet: Packet, *, egress: bool) -> SideVerdict:
        """Return the verdict of one party's policies."""
        if not subject.is_subject:
            return SideVerdict(True, VerdictReason.REMOTE if subject.peer.cluster else VerdictReason.NOT_ENFORCED)
        is_barred = peer.address in self.engine.options.barred
        if is_barred or is_prohibited(peer.peer.identity, peer.address, packet, egress=egress):
            return SideVerdict(False, VerdictReason.PROHIBITED)
        if (network := network_spec_of(subject.peer)) and network.denies(peer.peer):
            return SideVerdict(False, VerdictReason.RULE, (RulePath(network.key, network.spec.rules[0].path),))
        if self._mode is Mode.NEVER:
            return SideVerdict(True, VerdictReason.MODE)
        tiers = self._walk_tiers(subject, peer, packet, egress=egress)
        if (step := tiers.baseline.deciding) and step.names and not tiers.admin.deciding:
            # The data plane audits no flow that a name accepts.
            applying = self.rules_for(subject).enforced or self.rules_for(subject)
            applying = applying._replace(
                rules=tuple(each for each in applying.rules if each[1].layer7 or not each[1].fqdns)
            )
            verdict = self._evaluate_rules(applying, subject, peer, packet, egress=egress, tiers=tiers)
            is_only_proxied = verdict.proxied and not verdict.lifted_by
            if verdict.allowed and (verdict.reaches_baseline or (is_only_proxied and not applying.isolated_by[egress])):
                return with_path(verdict, tiers._replace(admin=tiers.admin._replace(audited=None)))
        verdict = self._evaluate_audited(tiers, subject, peer, packet, egress=egress)
        return verdict if tiers is NO_TIERS or verdict.because is VerdictReason.HOST else with_path(verdict, tiers)

    def _walk_tiers(self, subject: FlowEnd, peer: FlowEnd, packet: Packet, *, egress: bool) -> TierOutcomes:
        if not (rules := self.rules_for(subject).tiered):
            return NO_TIERS
        matching = self._matching_steps(subject, peer, packet, egress=egress)
        if not matching and all(rule.egress != egress for _, rule in rules):
            return NO_TIERS
        if (
            packet.query
            and peer.names
            and self.evaluate_side(subject, replace(peer, names=()), packet, egress=egress).allowed
        ):
            peer = replace(peer, names=())  # the inspection of a query ignores the names of its server
        return walk_tiers(
            matching, lambda patterns: self._has_name(patterns, subject, peer, packet.connection, is_tiered=True)
        )

    def _matching_steps(self, subject: FlowEnd, peer: FlowEnd, packet: Packet, *, egress: bool) -> list[Step]:
        if (key := (subject.peer, peer.peer, packet.connection, egress, peer.ip_version)) not in self._steps:
            rules, version = self.rules_for(subject).tiered, peer.ip_version
            self._steps[key] = matching_steps(rules, subject.peer, peer.peer, packet, egress=egress, ip_version=version)
        return self._steps[key]

    def _evaluate_audited(
        self, tiers: TierOutcomes, subject: FlowEnd, peer: FlowEnd, packet: Packet, *, egress: bool
    ) -> SideVerdict:
        """Combine the verdicts with and without the audited policies."""
        applying = self.rules_for(subject)
        full = self._evaluate_rules(applying, subject, peer, packet, egress=egress, tiers=tiers)
        if full.allowed and not full.proxied:
            return full
        enforced = full
        if applying.enforced is not None:
            enforced = self._evaluate_rules(applying.enforced, subject, peer, packet, egress=egress, tiers=tiers)
        if not enforced.allowed and (not self._audits[egress] or enforced.because is VerdictReason.REFUSED):
            return enforced
        return replace(
            full,
            allowed=True,
            audited=not full.allowed,
            proxied=enforced.proxied,
            denies_unmatched=enforced.denies_unmatched and not self._audits[egress],
            request=enforced.request,
            assumption="" if self._audits[egress] else enforced.assumption,
        )

    def _evaluate_rules(
        self,
        applying: SubjectRules,
        subject: FlowEnd,
        peer: FlowEnd,
        packet: Packet,
        *,
        egress: bool,
        tiers: TierOutcomes,
    ) -> SideVerdict:
        matching = [
            (path, rule)
            for path, rule in applying.rules
            if rule.egress == egress and self._rule_matches(rule, subject, peer, packet)
        ]
        if admin := tiers.admin.deciding:
            matching = override_rules(admin, matching, egress=egress)
        is_from_host = not egress and peer.peer.identity == HOST
        proxied = tuple((path, rule.layer7) for path, rule in matching if rule.layer7)
        plain = [(path, rule) for path, rule in matching if not rule.layer7] if proxied else matching
        default = self._default(applying, subject, egress=egress, is_from_host=is_from_host)
        default = with_baseline(default, tiers, is_proxied=bool(proxied))
        if peer.peer.is_unknown and not admin and (default.allowed or any(not rule.deny for _, rule in matching)):
            presumed = (each for each in applying.presumed if each[1].egress == egress)
            matching = matching + [each for each in presumed if self._rule_matches(each[1], subject, peer, packet)]
        if denying := distinct_paths(
            path
            for path, rule in matching
            if rule.deny or (rule.requires_authentication and not self._is_authenticated(peer.peer))
        ):
            if is_from_host and is_probe(subject.peer.ports, packet.protocol, packet.port):
                return SideVerdict(True, VerdictReason.HOST)
            denied = SideVerdict(False, VerdictReason.RULE, denying)
            if self._audits[egress] and proxied and not (is_from_host and plain):  # Envoy forwards it
                found = evaluate_proxied(proxied, packet, denied)
                return replace(found, allowed=False, rules=denying) if found.allowed else found
            return denied
        if matching and not proxied:
            return SideVerdict(True, VerdictReason.RULE, distinct_paths(path for path, _ in matching))
        if not matching:
            return default
        bypassed = distinct_paths(path for path, _ in proxied)
        if plain:
            paths = distinct_paths(path for path, rule in matching if not rule.layer7 or rule.requires_authentication)
            allowed = SideVerdict(True, VerdictReason.RULE, paths)
            if is_from_host or any(rule.dns for _, rule in plain):
                return replace(allowed, bypassed=bypassed)
            found = evaluate_proxied(proxied, packet, allowed, is_open=True)
            rules = distinct_paths((*paths, *found.rules)) if found.allowed else ()
            return replace(found, rules=rules, lifted_by=distinct_paths(path for path, _ in plain))
        if is_from_host and default.allowed:
            return replace(default, bypassed=bypassed)
        is_open = default.allowed and not self.rules_for(subject).isolated_by[egress]  # not even in audit mode
        return replace(
            evaluate_proxied(proxied, packet, default, is_open=is_open), denies_unmatched=not default.allowed
        )

    def _is_authenticated(self, peer: Peer) -> bool:
        return peer.identity == HOST if self._is_unencrypted else can_authenticate(peer)

    def _default(self, applying: SubjectRules, subject: FlowEnd, *, egress: bool, is_from_host: bool) -> SideVerdict:
        """Return the verdict if no rule matches."""
        if is_from_host and applying.admits_host:
            return SideVerdict(True, VerdictReason.HOST)
        isolating = applying.isolated_by[egress]
        if not isolating and self._mode is not Mode.ALWAYS and subject.peer.identity != INIT:
            return SideVerdict(True, VerdictReason.OPEN, reaches_baseline=True)
        because = VerdictReason.DEFAULT_DENY if isolating else VerdictReason.CLOSED
        return SideVerdict(False, because, isolated_by=isolating, reaches_baseline=not isolating)

    def rules_for(self, subject: FlowEnd) -> SubjectRules:
        """Return the rules and defaults that concern a subject."""
        found = self._applying.get(subject.peer)
        if found is None:
            specs = [
                (key, spec)
                for key in sorted(self.engine.policies_of(subject.peer))
                for spec in self._policies[key].specs
                if selects(spec.subject, subject.peer)
            ]
            tiered, specs = tiered_rules(specs), [each for each in specs if not each[1].tier]
            admits_host = self._admits_host(subject, specs)
            found = subject_rules(specs, admits_host)._replace(tiered=tiered)
            if any(spec.audit for _, spec in specs):
                found = found._replace(
                    enforced=subject_rules([(key, spec.enforced) for key, spec in specs], admits_host)
                )
            self._applying[subject.peer] = found
        return found

    def _admits_host(self, subject: FlowEnd, specs: Iterable[tuple[str, Spec]]) -> bool:
        """Return True if the subject's own node may reach it by default.

        For an ``init`` endpoint, which has no labels yet, this requires a policy with ingress
        rules.
        """
        has_ingress = any(not rule.egress for _, spec in specs for rule in spec.rules)
        return self.engine.options.admit_host and (subject.peer.identity != INIT or has_ingress)

    def can_resolve(self, subject: FlowEnd, name: str, *, is_tiered: bool = False) -> bool:
        """Return True if the subject may look a name up under a DNS rule, as ``toFQDNs`` requires.

        If its DNS servers are unknown, it is assumed to use the servers of its DNS rules.
        With ``is_tiered``, a known server must be an administrator's resolver.
        """
        if subject.resolvers:
            return any(
                (self.is_admin_resolver if is_tiered else self.learns_from)(subject, server, packet)
                and self.evaluate_side(
                    subject, replace(server, names=()), replace(packet, query=name), egress=True
                ).allowed
                for server, packet in subject.resolvers
            )
        applying = self.rules_for(subject)
        rules = [rule for _, rule in applying.rules if rule.egress and not rule.deny]
        if applying.has_domain_names and not (applying.isolated_by[True] and any(rule.dns for rule in rules)):
            return True
        rules += (
            rule
            for step, rule in applying.tiered
            if rule.egress and (step.tier, step.action) == (Tier.ADMIN, Action.ACCEPT)
        )
        return any(
            matches_any(rule.dns, name) or any(allows_all_queries(self.engine, other, rule, subject) for other in rules)
            for rule in rules
            if rule.dns
        )

    def learns_from(self, subject: FlowEnd, server: FlowEnd, packet: Packet) -> bool:
        """Return True if the subject learns addresses from its allowed queries to a server."""
        return self.is_admin_resolver(subject, server, packet) or self.has_dns_rule(subject, server, packet)

    def is_admin_resolver(self, subject: FlowEnd, server: FlowEnd, packet: Packet) -> bool:
        """Return True if a server's answers count for the subject's ``domainNames``."""
        return self.rules_for(subject).has_domain_names and any(
            each.action is Action.LEARN for each in self._matching_steps(subject, server, packet, egress=True)
        )

    def has_dns_rule(self, subject: FlowEnd, server: FlowEnd, packet: Packet) -> bool:
        """Return True if a DNS rule of the subject covers a server and port, for any names."""
        rules = (rule for _, rule in self.rules_for(subject).rules if rule.dns)
        return any(self._rule_matches(rule, subject, server, replace(packet, query="")) for rule in rules)

    def needs_dns_rule(self, subject: FlowEnd, server: FlowEnd, packet: Packet) -> bool:
        """Return True if a connection has a DNS rule, and would be dropped without that rule."""
        if self._mode is Mode.NEVER or self._audits[True] or not self.has_dns_rule(subject, server, packet):
            return False
        applying = self.rules_for(subject).enforced or self.rules_for(subject)
        others = tuple((path, rule) for path, rule in applying.rules if not rule.dns and not rule.layer7)
        applying, tiers = applying._replace(rules=others), self._walk_tiers(subject, server, packet, egress=True)
        return not self._evaluate_rules(applying, subject, server, packet, egress=True, tiers=tiers).allowed

    def _rule_matches(self, rule: Rule, subject: FlowEnd, peer: FlowEnd, packet: Packet) -> bool:
        if rule.fqdns:
            return self.has_port(rule, peer, packet) and self._has_name(rule.fqdns, subject, peer, packet)
        if rule.peers is not None and not any(self._is_selected(selector, peer.peer) for selector in rule.peers):
            return False
        if rule.dns and packet.query and not matches_any(rule.dns, packet.query):
            return False
        return self.has_port(rule, peer if rule.egress else subject, packet)

    def _has_name(
        self, patterns: Sequence[str], subject: FlowEnd, peer: FlowEnd, packet: Packet, *, is_tiered: bool = False
    ) -> bool:
        if not peer.is_external or (packet.query and self.has_dns_rule(subject, peer, packet)):
            return False  # a DNS rule filters its queries even if toFQDNs allows the server
        return any(
            matches_any(patterns, name) and self.can_resolve(subject, name, is_tiered=is_tiered) for name in peer.names
        )

    def has_port(self, rule: Rule, server: FlowEnd, packet: Packet) -> bool:
        """Return True if the ports of a rule include that of a packet to a server."""
        destination = server.peer
        matches = self._matches.get((id(rule), destination))
        if matches is None:
            plain = replace(rule, dns=(), layer7=None) if rule.dns or rule.layer7 else rule
            rule_entries = expand_rule(plain, "", 0, lookup_in(destination.ports))
            matches = self._matches[id(rule), destination] = frozenset(rule_entry.match for rule_entry in rule_entries)
        return not matches.isdisjoint(self._covering_matches(rule.egress, packet.connection))

    def _covering_matches(self, egress: bool, packet: Packet) -> frozenset[Match]:
        found = self._covering.get((egress, packet))
        if found is None:
            exact = Match(egress, packet.protocol, packet.port, PORT_BITS)
            found = self._covering[egress, packet] = frozenset((exact, *broader_matches(exact)))
        return found

    def _is_selected(self, selector: Selector, peer: Peer) -> bool:
        known = self._selects.get((id(selector), peer))
        if known is None:
            known = self._selects[id(selector), peer] = selects(selector, peer)
        return known
