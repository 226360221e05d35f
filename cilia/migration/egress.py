"""Explains where a CiliumEgressGatewayPolicy gives packets another source than in Cilium."""

from collections.abc import Iterator

from cilia.contracts.egress import EgressPolicySpec
from cilia.contracts.migration import Support
from cilia.manifests.documents import Field
from cilia.migration.annotations import Result
from cilia.migration.fields import child


def check_egress_policy(at: Field, spec: EgressPolicySpec) -> Iterator[Result]:
    """Yield the differences. A warning of the parser is one only if it names Cilium."""
    policy = spec.policy
    yield from ((Support.UNSUPPORTED if "; Cilium " in text else Support.UNCHANGED, text, at) for text in spec.warnings)
    if not all(each.addresses for each in policy.groups):
        text = "if several nodes match, the others stand by with their own addresses; the destination must accept those"
        yield Support.DIFFERENT, text, at
    if len(policy.groups) > 1:
        text = "a pod may get another of the egressGateways than in Cilium, and uses the others if that one fails"
        yield Support.DIFFERENT, text, child(at, "spec", "egressGateways")
    if policy.excluded:
        text = "excludedCIDRs limit only this policy, so another policy for the same pods may still cover them"
        yield Support.DIFFERENT, text, child(at, "spec", "excludedCIDRs")
