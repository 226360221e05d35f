"""Formats the explanation of a policy verdict as text. No I/O."""

from collections.abc import Iterator
from typing import assert_never

from cilia.client.flows.descriptions import with_port
from cilia.contracts.explanations import Criterion, Explained, Mismatch, Side, TierStep, VerdictReason
from cilia.contracts.names import display_key
from cilia.contracts.networks import is_network_key
from cilia.model.policy.engine.rules import Authentication, Tier
from cilia.model.policy.observed.flows import with_names


def describe_explanation(explained: Explained) -> Iterator[str]:
    """Yield the lines of a human-readable explanation."""
    is_half = VerdictReason.REMOTE in (explained.egress.because, explained.ingress.because)
    verdict = "DENIED" if not explained.allowed else "ALLOWED by this cluster" if is_half else "ALLOWED"
    if explained.assumption:
        verdict += f" if {explained.assumption}"
    is_limited = explained.allowed and explained.is_proxied and not explained.request
    if is_limited:
        verdict += ", subject to HTTP or TLS rules"
    if explained.service:
        yield f"{explained.source} -> service {explained.service}: {verdict}"
    yield from (f"  choice: {each}" for each in explained.choices)
    for each in explained.backends:
        backend = f"{with_port(each.address, each.port)} {each.pod}".strip()
        yield f"  backend {backend}: {'allowed' if each.allowed else 'denied'}"
    destination = with_names(explained.destination, explained.names, explained.query, explained.request)
    yield f"{explained.source} -> {destination} {explained.port}/{explained.protocol}: {verdict}"
    for side in (explained.egress, explained.ingress):
        yield from _describe_side(side)
    if is_limited:
        yield "'cilia policy explain' evaluates one request with --method, --path, --host, --header or --server-name"


def _describe_side(side: Side) -> Iterator[str]:
    verdict = "denied, but forwarded in audit mode" if side.audited else "allowed" if side.allowed else "denied"
    if side.because is VerdictReason.REMOTE:
        verdict = "not evaluated here"
    yield f"{side.direction} of {side.subject}: {verdict}{describe_reason(side)}"
    yield from (f"    {display_key(path.policy)}  {path.rule}" for path in side.rules)
    if side.services:
        yield f"  as a backend of {', '.join(side.services)}"
    yield from (f"    {display_key(key)}" for key in side.isolated_by)
    yield from (f"  {describe_tier(each)}" for each in side.tiers)
    if side.is_proxied:
        yield "  proxied by Envoy" + (", which allows:" if side.clauses else "")
    yield from (f"    {display_key(each.policy)}  {each.rule}  {each.allows}" for each in side.clauses)
    yield from (f"  note: {each}" for each in side.notes)
    if side.allowed and not side.audited:
        if side.authentication:
            yield "  authentication is required: between nodes, the flow passes only while encryption is on"
        return
    if side.authentication == Authentication.REQUIRED.value:
        yield "  authentication is required, and only pods and the pod's own node can authenticate"
    elif side.authentication:
        yield f"  no peer can authenticate, because the rule's authentication mode is {side.authentication}"
    elif any(is_network_key(each.policy) for each in side.rules):
        yield "  no policy can allow it: change the containers' networks"
    elif tier := next((each.tier for each in side.tiers if each.path in side.rules), ""):
        if tier == Tier.ADMIN:
            yield "  only an earlier Accept or Pass in the Admin tier can override this rule"
    elif side.because is VerdictReason.RULE and side.tiers:
        yield "  only an Accept in the Admin tier can override this rule"
    elif side.because is VerdictReason.RULE:
        yield "  no policy can allow it while this rule exists: deny rules take precedence"
    if side.nearest:
        yield "  closest rules:"
    for near in side.nearest:
        yield f"    {display_key(near.policy)}  {near.rule}  {near.allows}".rstrip()
        yield from (f"      {describe_mismatch(item)}" for item in near.mismatches)
    if side.suggestion:
        yield "  the smallest policy that allows it on this side:"
        yield from (f"    {line}" for line in side.suggestion.splitlines())


def describe_tier(step: TierStep) -> str:
    """Return one step of a flow's path through the tiers."""
    rule = f" by {display_key(step.path.policy)} {step.path.rule} (priority {step.priority})" if step.path else ""
    return f"tier {step.tier}: {'audited ' if step.is_audited else ''}{step.action or 'no verdict'}{rule}"


def describe_mismatch(item: Mismatch) -> str:
    """Return how a flow differs from a rule."""
    kind = "name" if item.is_about_names else item.kind.replace("-", " ")
    difference = f"{kind}: requires {item.wanted}; found {item.found}"
    match item.criterion:
        case Criterion.SUBJECT | Criterion.PEER:
            return f"{item.criterion}: {difference}"
        case Criterion.PORT | Criterion.REQUEST:
            return difference
        case _:
            assert_never(item.criterion)


def describe_reason(side: Side) -> str:
    """Return the text that follows the verdict of one direction. A list of policies may follow
    it.
    """
    match side.because:
        case VerdictReason.RULE:
            return " by"
        case VerdictReason.DEFAULT_DENY:
            return f" by default: nothing allows it, and these policies isolate {side.subject}:"
        case VerdictReason.CLOSED:
            closed = f"the enforcement mode (or a pod without labels yet) isolates {side.subject}"
            return f" by default: nothing allows it, and {closed}"
        case VerdictReason.OPEN:
            return f": no rule denies it, and no policy isolates {side.subject} in this direction"
        case VerdictReason.HOST:
            return ": a node always reaches its own pods"
        case VerdictReason.HAIRPIN:
            return ": a pod can always reach itself through its Service"
        case VerdictReason.MODE:
            return ": enforcement is off"
        case VerdictReason.PROHIBITED if side.blocked_by in ("no-frontend", "no-backend", "source-range"):
            return f": the flow gets no backend, whatever the rules say ({side.blocked_by})"
        case VerdictReason.PROHIBITED if side.blocked_by:
            return f": the rules allow it, but the node drops it ({side.blocked_by})"
        case VerdictReason.PROHIBITED:
            return ": such packets are always dropped between these peers, regardless of policy"
        case VerdictReason.NOT_ENFORCED if side.guard:
            return f": no host policy can deny this guarded flow: {side.guard}"
        case VerdictReason.NOT_ENFORCED if side.node:
            return ": host policy does not apply to a node's traffic with itself"
        case VerdictReason.NOT_ENFORCED if side.notes:
            return f": {side.subject} is not an endpoint of the cluster"
        case VerdictReason.NOT_ENFORCED:
            return f": {side.subject} is not an endpoint of the cluster; no policy is enforced there"
        case VerdictReason.REFUSED:
            return ": Envoy refuses the request before applying HTTP rules"
        case VerdictReason.REMOTE:
            return f": {side.subject} is subject to its own cluster's policies; run this command there too"
        case _:
            assert_never(side.because)
