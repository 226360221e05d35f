"""Reads stored policies that this version cannot parse, so that they fail closed.

A later version may have written the policy, or the value may be damaged. The readable parts keep
their effect. An unreadable part is replaced by a stricter one: the policy applies to more pods, a
deny rule denies more traffic, or an allow rule is dropped. See docs/reference/policy.md.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final, TypeVar

from cilia.contracts.tables import PolicyObject, policy_object_key
from cilia.manifests.documents import Document, Field, Mapping, Value
from cilia.manifests.errors import BadPolicy
from cilia.model.policy.engine.gateways import GATEWAY_KEYS
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import (
    ANY_SOURCE,
    GROUP_NAME,
    Clusters,
    Operator,
    Policy,
    PrefixGroup,
    Requirement,
    Rule,
    Selector,
    Spec,
    parse_prefix,
    split_named_ports,
)
from cilia.model.policy.language import cilium, cluster_policy, kubernetes
from cilia.model.policy.language.addresses import read_prefix
from cilia.model.policy.language.enforcement import ENFORCEMENT, Enforcement, is_audited
from cilia.model.policy.language.parse import (
    CCNP,
    CIDR_GROUP,
    CNP,
    NP,
    ParsedPolicy,
    decode_object,
    is_shadow,
    read_header,
)
from cilia.model.policy.language.selectors import KeyReader, cilium_key, kubernetes_key, read_subject
from cilia.model.policy.reduction.cluster_policy import outline_tiered

T = TypeVar("T")

_ALL_ADDRESSES: Final = frozenset(map(parse_prefix, ("0.0.0.0/0", "::/0")))
_DIRECTIONS: Final = ("ingress", "egress")


def load_policy(row: PolicyObject, read: Callable[[PolicyObject], ParsedPolicy] = decode_object) -> ParsedPolicy:
    """Return a stored policy as it is enforced.

    This never raises. If ``read`` fails, the result fails closed and its ``problem`` has the cause.
    """
    try:
        return read(row)
    except BadPolicy as error:
        return _recover_policy(row, error.without_place)


def decode_document(document: str) -> Value:
    """Return the JSON value of a stored document, or the text itself if it is not JSON."""
    try:
        value: Value = json.loads(document)
    except (ValueError, RecursionError):
        return document
    return value


def lenient_mapping(value: Value, *path: str) -> dict[str, Value]:
    """Return the mapping at a path of keys, or an empty mapping if there is none."""
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value if isinstance(value, dict) else {}


def _recover_policy(row: PolicyObject, problem: str) -> ParsedPolicy:
    key = policy_object_key(row.kind, row.namespace, row.name)
    body = lenient_mapping(decode_document(row.document))
    policy, enforcement = Policy(key, ()), None
    if row.kind == ENFORCEMENT:
        enforcement = _recover_enforcement(body.get("spec"))
    elif row.kind == CIDR_GROUP:
        policy = Policy(key, (), group=_recover_group(body, row.name))
    else:
        fields = _make_field("", body).mapping()
        audit = bool(_try_read(is_audited, fields))
        specs = tuple(replace(spec, audit=audit) for spec in _recover_specs(row, fields))
        policy = Policy.of(key, specs, shadow=bool(_try_read(is_shadow, fields)))
    return ParsedPolicy(row.kind, row.namespace, row.name, row.document, policy, (), enforcement, problem)


def _make_field(path: str, value: Value) -> Field:
    return Field(Document("", allow_unenforced=True, is_stored=True), path, value)


def _try_read(read: Callable[..., T], *arguments: object, **keywords: object) -> T | None:
    try:
        return read(*arguments, **keywords)
    except BadPolicy:
        return None


def _recover_enforcement(spec: Value) -> Enforcement:
    """Keep a readable mode, except that neither ``never`` nor an audit is trusted."""
    if not isinstance(spec, dict):
        return Enforcement(Mode.ALWAYS)
    mode = Mode.DEFAULT if spec.get("mode") in (None, Mode.DEFAULT.value, Mode.NEVER.value) else Mode.ALWAYS
    return Enforcement(mode, False, Clusters.ALL if spec.get("peerClusters") == Clusters.ALL.value else Clusters.LOCAL)


def _recover_group(body: dict[str, Value], name: str) -> PrefixGroup:
    listed = _make_field("spec.externalCIDRs", lenient_mapping(body, "spec").get("externalCIDRs"))
    prefixes = _try_read(lambda: frozenset(map(read_prefix, listed.items())))
    return PrefixGroup(_ALL_ADDRESSES if prefixes is None else prefixes, ((GROUP_NAME + name, ""),), is_unreadable=True)


def _recover_specs(row: PolicyObject, body: Mapping) -> Iterator[Spec]:
    # An unknown field outside of the specs may restrict all of their allow rules.
    header = _try_read(read_header, body, row.namespace or "default")
    may_allow = header == (row.kind, row.namespace, row.name)
    found = [at for at in (body.get("spec"),) if at is not None]
    if (specs := body.get("specs")) is not None:
        found += _list_elements(specs)
    for at in found or [_make_field("spec", None)]:
        if row.kind == cluster_policy.KCNP:
            yield _recover_tiered_spec(at.value, may_allow=may_allow)
        elif not isinstance(at.value, dict) or row.kind not in (CNP, CCNP, NP):
            yield _deny_everything(row, at.path)
        elif row.kind == NP:
            yield _recover_kubernetes_spec(at.mapping(), row.namespace, may_allow=may_allow)
        else:
            yield from _recover_cilium_spec(at.mapping(), row.namespace, may_allow=may_allow)


def _recover_tiered_spec(value: Value, *, may_allow: bool) -> Spec:
    body = lenient_mapping(value) or {"ingress": [None], "egress": [None]}
    outline = outline_tiered(body, {}, may_allow=may_allow)
    written = outline.write(forms[0] for _, forms in outline.rules)
    return cluster_policy.read_spec(_make_field("spec", written), is_reduced=True)


def _list_elements(at: Field) -> list[Field]:
    """Return the elements of a list. Any other value counts as one unreadable element."""
    return at.items() if isinstance(at.value, list) else [_make_field(at.path, None)]


def _deny_everything(row: PolicyObject, path: str) -> Spec:
    """Return the spec for unknown subjects and rules. A NetworkPolicy cannot have deny rules."""
    rules = () if row.kind == NP else tuple(Rule(egress, True, None, None, path) for egress in (False, True))
    return Spec(_widen_subject(None, cilium_key, row.namespace), rules, True, True)


def _without_rules(spec: Mapping) -> Field:
    """Return a spec with one empty rule in place of the rules of each section."""
    fields: dict[str, Value] = {
        key: [{}] if key in cilium.SECTIONS and at.value != [] else at.value for key, at in spec
    }
    return _make_field(spec.at.path, fields)


def _rules_in(spec: Mapping, sections: tuple[str, ...]) -> Iterator[tuple[str, Field]]:
    for section in sections:
        if (found := spec.get(section)) is not None:
            # Each rule gets its own document, because the document collects unenforced fields.
            yield from ((section, _make_field(at.path, at.value)) for at in _list_elements(found))


def _recover_kubernetes_spec(spec: Mapping, namespace: str, *, may_allow: bool) -> Spec:
    frame = _try_read(kubernetes.read_spec, _without_rules(spec), namespace)
    if frame is None:
        subject = _widen_subject(lenient_mapping(spec.at.value).get("podSelector"), kubernetes_key, namespace)
        return Spec(subject, (), *(_try_read(kubernetes.read_types, spec) or (True, True)))
    rules = (
        _try_read(kubernetes.read_rule, at, namespace, egress=section == "egress")
        for section, at in _rules_in(spec, _DIRECTIONS)
        if may_allow and frame.isolates(section == "egress")
    )
    return replace(frame, rules=tuple(part for rule in rules if rule for part in split_named_ports(rule)))


def _recover_cilium_spec(spec: Mapping, namespace: str, *, may_allow: bool) -> Iterator[Spec]:
    frames = _try_read(cilium.read_spec, _without_rules(spec), namespace)
    rules, for_nodes = list[Rule](), "nodeSelector" in spec
    for section, at in _rules_in(spec, cilium.SECTIONS):
        if section.endswith("Deny"):
            rules += split_named_ports(_recover_deny_rule(at, section, namespace))
        elif (
            may_allow and frames and (read := _try_read(cilium.read_rule, at, section, namespace, for_nodes=for_nodes))
        ):
            rules += (part for rule in read for part in split_named_ports(rule))
    if frames is not None:
        yield from (replace(frame, rules=tuple(rules)) for frame in frames)
    elif "endpointSelector" in spec or "nodeSelector" not in spec:  # a policy for nodes selects no pod
        subject = _widen_subject(lenient_mapping(spec.at.value).get("endpointSelector"), cilium_key, namespace)
        yield Spec(subject, tuple(rules), *_isolated_directions(spec))
    elif not namespace:
        subject = _widen_subject(spec.require("nodeSelector").value, cilium_key, "")
        yield Spec(replace(subject, is_node_selector=True), tuple(rules), *_isolated_directions(spec))


def _isolated_directions(spec: Mapping) -> tuple[bool, bool]:
    """Isolate each direction that a field is named after, or both if there is no such field."""
    named = [each for each in _DIRECTIONS if any(each in key.lower() and at.value != [] for key, at in spec)]
    default_deny = lenient_mapping(spec.at.value, "enableDefaultDeny")
    ingress, egress = (each in (named or _DIRECTIONS) and default_deny.get(each) is not False for each in _DIRECTIONS)
    return ingress, egress


def _recover_deny_rule(at: Field, section: str, namespace: str) -> Rule:
    """Return the rule as written, else one for all peers on its ports, else one for all traffic."""
    if read := _try_read(cilium.read_rule, _make_field(at.path, _without_nulls(at.value)), section, namespace):
        return read[0]  # only DNS rules split a rule
    fields = lenient_mapping(at.value).items()
    no_peers = {key: value for key, value in fields if key == "toPorts" or not key.startswith(("from", "to"))}
    read = _try_read(cilium.read_rule, _make_field(at.path, no_peers), section, namespace)
    return Rule(section.startswith("egress"), True, None, read[0].ports if read else None, at.path)


def _without_nulls(value: Value, depth: int = 8) -> Value:
    """Drop null fields down to the deepest selector. A selector without a label selects more."""
    if depth and isinstance(value, dict):
        return {key: _without_nulls(item, depth - 1) for key, item in value.items() if item is not None}
    return [_without_nulls(item, depth - 1) for item in value] if depth and isinstance(value, list) else value


def _widen_subject(selector: Value, read_key: KeyReader, namespace: str) -> Selector:
    """Keep the readable requirements of a selector. The result selects at least the same pods."""
    labels, expressions = lenient_mapping(selector, "matchLabels"), lenient_mapping(selector).get("matchExpressions")
    parts: list[Value] = [{"matchLabels": {key: value}} for key, value in labels.items()]
    if isinstance(expressions, list):
        parts += [{"matchExpressions": [each]} for each in expressions]
    requirements: list[Requirement] = []
    for part in (None, *parts):  # the empty selector still requires the namespace
        if found := _try_read(read_subject, _make_field("", part or {}), read_key, namespace):
            requirements += found.requirements
    keys = {key.rpartition(":")[2] for key in labels}  # without these, it would select no gateway
    requirements += (Requirement(ANY_SOURCE, key, Operator.EXISTS) for key in GATEWAY_KEYS if key in keys)
    return Selector(tuple(dict.fromkeys(requirements)))
