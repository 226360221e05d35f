"""Computes the verdicts that flows would get if the shadow policies were also enforced.

A shadow policy is stored but not enforced, so that users can preview its effect.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from msgspec import structs

from cilia.contracts.flows import PolicyVerdict, RecordedFlow, ShadowVerdict
from cilia.contracts.service_parts import ServicePart
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.explain.side_verdict import Evaluation
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.families import as_observed, choose_family
from cilia.model.policy.observed.uncertainty import find_uncertainty

BY_BACKEND: Final = "the rules for the gateway's backends decide its requests, whose routes are not recorded"
CachedVerdict = tuple[bool, bool, tuple[str, ...], str]


class ShadowEvaluator:
    """Evaluates flows with and without the shadow policies, and caches up to ``remember``
    results.
    """

    def __init__(
        self,
        policies: Mapping[str, Policy],
        options: Options | None = None,
        *,
        remember: int = 0,
        services: Mapping[str, ServicePart] | None = None,
    ) -> None:
        self._keys = frozenset(key for key, policy in policies.items() if policy.shadow)
        in_force = [policy for policy in policies.values() if not policy.shadow]
        self._now = FlowEvaluator(in_force, options, services)
        self._then = FlowEvaluator((replace(policy, shadow=False) for policy in policies.values()), options, services)
        self._known: dict[object, CachedVerdict] = {}
        self._remember = remember

    def __bool__(self) -> bool:
        return bool(self._keys)

    def evaluate(self, flow: RecordedFlow) -> ShadowVerdict | None:
        """Return a flow's verdict under the shadow policies, or None if none of them decides it.

        Raises:
            BadFlows: The flow's source or destination is invalid.
        """
        if not self._keys:
            return None
        source, destination = (structs.replace(end, identity=0) for end in (flow.source, flow.destination))
        key = (source, destination, flow.protocol, flow.port, flow.request, flow.verdict)
        known = self._known.get(key)
        if known is None:
            variant, note = choose_family(as_observed(flow), self._now, self._then)
            now, then = (evaluator.evaluate_recorded(variant) for evaluator in (self._now, self._then))
            was_proxied = not flow.request and any(side.proxied for side in now)  # its requests get verdicts
            is_denied = now.is_assumed and flow.verdict is PolicyVerdict.DENIED
            uncertainty = "" if was_proxied else find_uncertainty(None if is_denied else now, then, variant.packet)
            if not uncertainty and then.ingress.allowed and self._then.depends_on_backend(variant):
                uncertainty = BY_BACKEND
            known = (
                now.allowed and not is_denied,
                then.allowed,
                tuple(sorted(self._keys & _deciding_policies(then))),
                uncertainty or note,
            )
            if len(self._known) < self._remember:
                self._known[key] = known
        allowed, would_be, policies, uncertainty = known
        return ShadowVerdict(flow, allowed, would_be, policies, uncertainty) if policies else None

    def evaluate_all(self, flows: Iterable[RecordedFlow]) -> tuple[ShadowVerdict, ...]:
        """Return the verdicts on the flows that a shadow policy decides."""
        found = (self.evaluate(flow) for flow in flows)
        return tuple(verdict for verdict in found if verdict is not None)


def _deciding_policies(evaluated: Evaluation) -> frozenset[str]:
    sides = [side for side in evaluated.deciding if side.allowed == evaluated.allowed]
    rules = (place.policy for side in sides for place in side.rules)
    passing = {place.policy for side in sides for place in side.passed_by}
    return frozenset(rules) | passing | {key for side in sides for key in side.isolated_by}
