"""Checks whether existing policies, Services and related objects will work after a migration.

It uses the same parsers as Cilia's components.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.contracts.egress import EgressPolicySpec
from cilia.contracts.kinds import KINDS
from cilia.contracts.migration import MigrationFinding, Support
from cilia.manifests.documents import Field, describe_enforced_part
from cilia.manifests.errors import BadPolicy
from cilia.migration import node_config
from cilia.migration.annotations import Result, check_annotations
from cilia.migration.fields import child, list_at, source_of, subject_of, text_at, walk
from cilia.migration.gateways import is_gateway_object
from cilia.migration.kinds import check_unparsed, group_of
from cilia.migration.services import check_service
from cilia.migration.variables import describe_unresolved
from cilia.model.balancing import parse as balancing
from cilia.model.balancing.warnings import object_warnings
from cilia.model.dns.patterns import EVERY_NAME
from cilia.model.policy.engine.secret_scope import find_foreign_secret
from cilia.model.policy.language import parse as policies
from cilia.model.policy.language.cilium import protects_traffic
from cilia.model.policy.language.cluster_policy import KCNP
from cilia.model.policy.language.name_warnings import ONLY_TCP_WARNING
from cilia.model.policy.language.warnings import NO_EXEMPTION_TEXT, policy_warnings

_API_GROUPS: Final = {kind.group for kind in KINDS.values() if kind.is_imported}
"""Knative's Service and Calico's NetworkPolicy are in other groups."""
_EMBEDDED_GROUPS: Final = ("cilium.io", "networking.k8s.io", "gateway.networking.k8s.io", "policy.networking.k8s.io")
_EMPTY_ENTITIES: Final = ("unmanaged",)


def list_objects(documents: Sequence[Field]) -> list[Field]:
    """Return the documents, and the complete objects inside them, such as those in Helm values."""
    inner = (at for each in documents if text_at(each, "kind") not in ("Pod", "Node") for _, at in walk(each))
    return [*documents, *(at for at in inner if group_of(at) in _EMBEDDED_GROUPS and text_at(at, "metadata", "name"))]


def check_objects(objects: Sequence[Field]) -> Iterator[MigrationFinding]:
    """Yield at least one finding for each object that concerns the network."""
    for at in objects:
        for support, detail, where in _check_object(at):
            yield MigrationFinding(support, subject_of(at), detail, source_of(where))


def _check_object(at: Field) -> list[Result]:
    kind = text_at(at, "kind")
    if is_gateway_object(at):
        return []
    if (group_of(at), kind) == ("cilium.io", node_config.KIND):
        try:
            return [*node_config.check_node_config(at)] or [(Support.UNCHANGED, "Cilia needs none of its keys", at)]
        except BadPolicy as error:
            return [_describe_rejection(at, error)]
    if group_of(at) not in _API_GROUPS or kind not in KINDS or KINDS[kind].feature:
        return [*check_unparsed(at), *check_annotations(at)]
    at.document.is_imported = at.document.allow_unenforced = True
    at.document.unenforced.clear()
    check = _check_policy if kind in policies.KINDS else check_service if kind == "Service" else _check_balancing
    results: list[Result] = []
    try:
        results.extend(check(at))
        if note := KINDS[kind].migration_note:
            results.append((Support.DIFFERENT, note, at))
    except BadPolicy as error:
        results += [_describe_rejection(at, each) for each in (error, *error.others)]
    for path in dict.fromkeys(at.document.unenforced):
        inner = path.removeprefix(f"{at.path}.")
        detail = f"{inner} is not enforced, so {describe_enforced_part(inner)}"
        if detail.endswith("allows no traffic") and protects_traffic(at.value):
            detail += "; if that rule has authentication, TLS or header actions, it also denies its peers on its ports"
        results.append((Support.UNSUPPORTED, detail, Field(at.document, path, None)))
    return results or [(Support.UNCHANGED, "it is supported", at)]


def _describe_rejection(at: Field, error: BadPolicy) -> Result:
    where, kind = Field(at.document, error.path, None), text_at(at, "kind")
    if advice := describe_unresolved(f"{error.path} {error.value}"):
        return Support.UNKNOWN, f"not fully checked: {error.path}: {advice}", where
    effect = "it is rejected, and has no effect"
    if kind == "Service":
        effect = "it is rejected, or served without its annotations and public addresses"
    elif kind == KCNP:
        effect = "it is rejected, and a stricter version may deny more traffic"
    elif kind.endswith("NetworkPolicy"):
        effect = "it is rejected, and a stricter version isolates the pods that it selects"
    return Support.UNSUPPORTED, f"{effect}: {error.without_place.removeprefix(f'{at.path}.')}", where


def _check_policy(at: Field) -> Iterator[Result]:
    parsed = policies.parse_object(at, "default")
    yield from (_classify_warning(text, at) for text in policy_warnings(parsed.kind, parsed.document))
    if parsed.policy.host_specs:
        text = (
            "it needs hostFirewall.enabled, and is rolled back if it cuts SSH; "
            "it cannot deny the cluster's own traffic, or that from a node to its own pods"
        )
        yield Support.DIFFERENT, text, at
    rules = [rule for spec in parsed.policy.all_specs for rule in spec.rules]
    if any(rule.fqdns for rule in rules):
        by_name = "domainNames" if parsed.kind == KCNP else "toFQDNs"
        yield (
            Support.DIFFERENT,
            f"{by_name} allows an address only for the pod that looked it up, not for all on its node",
            at,
        )
    if any(rule.requires_authentication for rule in rules):
        yield Support.DIFFERENT, "authentication needs WireGuard encryption, and uses no SPIRE or handshake", at
    if any(rule.dns and EVERY_NAME not in rule.dns for rule in rules):
        yield Support.DIFFERENT, "denied DNS queries get NXDOMAIN, unless the agent's setting dns.denial is refused", at
    if parsed.policy.has_layer7:
        yield Support.DIFFERENT, "HTTP and TLS rules need Envoy on the nodes; it adds no retries or timeouts", at
    for secret in dict.fromkeys(find_foreign_secret(parsed.key, rule, frozenset()) for rule in rules):
        if secret is not None:
            advice = f"the policy component's setting shared_secret_namespaces lists {secret.namespace}"
            yield Support.DIFFERENT, f"the rule with the secret {secret} allows nothing unless {advice}", at
    for key, inner in (*walk(child(at, "spec")), *walk(child(at, "specs"))):
        if key == "ipBlock":
            yield Support.DIFFERENT, f"the ipBlock {text_at(inner, 'cidr')} also matches nodes and pods in it", inner
        if key == "networks" and list_at(inner):
            yield Support.DIFFERENT, "networks also matches the nodes and pods in its prefixes", inner
        for each in list_at(inner) if key == "fields" else ():
            if _is_icmp_type_0(each):
                yield (
                    Support.UNSUPPORTED,
                    "ICMP type 0 means only that type, but all types in Cilium; list the types",
                    each,
                )
        for entity in list_at(inner) if key.endswith("Entities") else ():
            if entity.value in _EMPTY_ENTITIES:
                yield Support.UNSUPPORTED, f"the entity {entity.value} matches no traffic", entity


def _is_icmp_type_0(at: Field) -> bool:
    given = child(at, "type").value
    return given in (0, "0") or (given == "EchoReply" and text_at(at, "family") != "IPv6")


def _check_balancing(at: Field) -> Iterator[Result]:
    at.document.warnings.clear()
    parsed = balancing.parse_object(at, "default")
    if isinstance(parsed.spec, EgressPolicySpec):
        yield from check_egress_policy(at, parsed.spec)
        parsed = replace(parsed, spec=replace(parsed.spec, warnings=()))
    for text in object_warnings(parsed):
        yield _classify_warning(text.partition(": ")[2], at)
    for text in at.document.warnings:
        if "metadata.namespace: " not in text:  # Kubernetes drops it too
            yield _classify_warning(text.removeprefix(at.document.source).partition(": ")[2], at)
    if (retry := child(at, "spec", "timers", "connectRetryTimeSeconds")).value:
        yield (
            Support.DIFFERENT,
            "a refused connection is retried within seconds, despite connectRetryTimeSeconds",
            retry,
        )
    if list_at(at, "spec", "interfaces"):
        yield Support.DIFFERENT, "spec.interfaces selects only among the agent's uplinks", at


def _classify_warning(text: str, at: Field) -> Result:
    """Classify a parser's warning.

    Null fields, empty fields and names that never match have the same effect in Cilium.
    """
    if text.endswith((NO_EXEMPTION_TEXT, ONLY_TCP_WARNING)):
        return Support.DIFFERENT, text, at
    is_same = any(each in text for each in (" has no value (null) ", " is empty, so ", " never matches, because "))
    return Support.UNCHANGED if is_same else Support.UNSUPPORTED, text, at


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
