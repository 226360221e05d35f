"""Chooses the address family in which to report the effect of a change on a recorded flow.

The record does not have the family of a flow between pods, but the ``networks`` of a
ClusterNetworkPolicy match only one. A dual-stack client may use either family for its next
connection, so a change in one family counts as a change of the flow.
"""

from dataclasses import replace
from typing import Final

from cilia.contracts.flows import RecordedFlow
from cilia.contracts.protocols import protocol_number
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.observed.evaluator import FlowEvaluator, is_audited
from cilia.model.policy.observed.flows import ObservedFlow

ONE_FAMILY: Final = "only over IPv"


def as_observed(flow: RecordedFlow) -> ObservedFlow:
    """Return a single recorded connection or request in the form that evaluators take."""
    packet = Packet(protocol_number(flow.protocol), flow.port, request=flow.request)
    return ObservedFlow(flow.source, flow.destination, packet, flow.verdict, flow.count, flow.first_ns, flow.last_ns)


def family_variants(flow: ObservedFlow, *evaluators: FlowEvaluator | None) -> list[ObservedFlow]:
    """Return a flow once for each family that it can have had, if a rule depends on that."""
    for each in () if flow.ip_version else filter(None, evaluators):
        if versions := each.ip_versions(flow.source, flow.destination, flow.packet):
            return [replace(flow, ip_version=version) for version in versions]
    return [flow]


def choose_family(flow: ObservedFlow, before: FlowEvaluator | None, after: FlowEvaluator) -> tuple[ObservedFlow, str]:
    """Return the variant that a change affects most, and a note if only its verdict changes."""
    variants = family_variants(flow, before, after)
    if len(variants) == 1:
        return variants[0], ""
    ranks, verdicts = [], []
    for each in variants:
        old, new = before.evaluate_recorded(each) if before else None, after.evaluate_recorded(each)
        passed = old.allowed if old else flow.passed
        # A family whose verdict contradicts the record is not the one that the flow has used.
        ranks.append((passed == flow.passed, passed != new.allowed, old != new, is_audited(new)))
        verdicts.append((passed, new.allowed))
    index = ranks.index(max(ranks))
    chosen, (passed, passes) = variants[index], verdicts[index]
    is_partial = passed != passes and (passed, passed) in verdicts
    return chosen, f"{'allowed' if passes else 'denied'} {ONE_FAMILY}{chosen.ip_version}" if is_partial else ""
