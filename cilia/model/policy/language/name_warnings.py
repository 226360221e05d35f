"""Warns about ``toFQDNs``, DNS and TLS rules that are valid but do not allow what they seem to."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cache
from typing import Final

from cilia.contracts.ids import Identity
from cilia.manifests.documents import Value, join_path
from cilia.model.dns.patterns import SUBDOMAINS, normalize_pattern
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.rules import ANY_SOURCE, Operator, Policy, Selector, Spec

DNS_RULE: Final = (
    "{toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}], "
    'toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*"}]}}]}'
)
"""An egress rule that lets pods learn all names from Kubernetes' DNS server."""
ONLY_TCP_WARNING: Final = "opens only TCP, because TLS rules cannot be enforced on other protocols"
_TLS_FIELDS: Final = ("serverNames", "terminatingTLS", "originatingTLS")
_LABEL_LENGTH: Final = 63
_NAME_LENGTH: Final = 253


def missing_dns_rules(
    policies: Iterable[Policy], engine: Engine | None = None, removed: Collection[str] = ()
) -> dict[str, str]:
    """Return a warning, by key, for each policy that has ``toFQDNs`` for pods without a DNS rule.

    Where no pods are known, any DNS rule counts whose policy may select the same pods.

    Args:
        engine: Has the cluster's pods and other policies.
        removed: Keys of the engine's policies that do not count.
    """
    given = {policy.key: policy for policy in policies}
    stored = engine.dns_subjects if engine is not None else {}
    others = {each for key, found in stored.items() if key not in removed and key not in given for each in found}

    @cache
    def suppliers(with_shadows: bool) -> set[Selector]:
        specs = (spec for each in given.values() if with_shadows or not each.shadow for spec in each.specs)
        return others | {spec.subject for spec in specs if spec.has_dns_rule}

    @cache
    def supplied(with_shadows: bool) -> set[Identity]:
        return {subject for each in suppliers(with_shadows) for subject in _subjects(engine, each)}

    def is_supplied(spec: Spec, with_shadows: bool) -> bool:
        if subjects := _subjects(engine, spec.subject):
            return supplied(with_shadows).issuperset(subjects)
        return not all(_excludes(each, spec.subject) for each in suppliers(with_shadows))

    return {
        key: _describe_missing_rule(spec)
        for key, policy in given.items()
        for spec in reversed(dependent_specs(policy))
        if not is_supplied(spec, policy.shadow)
    }


def stored_policy_warnings(engine: Engine, key: str) -> tuple[str, ...]:
    """Return the warning if an enforced policy has ``toFQDNs`` for a pod without a DNS rule."""
    for spec in dependent_specs(engine.policy(key)):
        if subjects := _subjects(engine, spec.subject):
            is_missing = not all(any(each.has_dns_rule for _, each in engine.specs_of(pod)) for pod in subjects)
        else:
            is_missing = all(_excludes(each, spec.subject) for found in engine.dns_subjects.values() for each in found)
        if is_missing:
            return (_describe_missing_rule(spec),)
    return ()


def dependent_specs(policy: Policy) -> list[Spec]:
    """Return the specs that have ``toFQDNs`` and no DNS rule of their own."""
    return [spec for spec in policy.specs if any(rule.fqdns for rule in spec.rules) and not spec.has_dns_rule]


def _subjects(engine: Engine | None, selector: Selector) -> Sequence[Identity]:
    return [each for each in engine.select(selector) if each in engine.subjects] if engine is not None else ()


def _excludes(supplier: Selector, subject: Selector) -> bool:
    """Return True if ``supplier`` rejects all values that ``subject`` allows for some label."""
    return any(
        not any(wanted.admits({(wanted.source, wanted.key): value}) for value in known.values)
        for known in subject.requirements
        for wanted in supplier.requirements
        if known.key == wanted.key and known.operator is Operator.IN
        if known.source == wanted.source or ANY_SOURCE in (known.source, wanted.source)
    )


def _describe_missing_rule(spec: Spec) -> str:
    path = next(rule.path for rule in spec.rules if rule.fqdns)
    return (
        f"{path}.toFQDNs allows nothing for pods without a DNS rule, because they learn no addresses; "
        f"add an egress rule for their DNS server, such as {DNS_RULE}"
    )


def describe_idle_names(path: str, value: Value) -> Iterator[str]:
    """Yield a warning for each name that cannot match, and for each empty list of rules."""
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from describe_idle_names(f"{path}[{index}]", item)
    elif isinstance(value, dict):
        for key, item in value.items():
            inner = join_path(path, key)
            if key in ("matchName", "matchPattern") and path.endswith("]") and isinstance(item, str):
                if reason := _why_unmatchable(normalize_pattern(item), is_peer=".toFQDNs[" in path):
                    yield f"{inner}: {item!r} never matches, because {reason}"
            elif (key, item) in (("dns", []), ("rules", {})):
                yield f"{inner} is empty, so it restricts nothing and does not count as a DNS rule"
            elif item == [] and key in ("http", "serverNames"):
                yield f"{inner} is empty, so it restricts nothing"
            elif key == "ports" and isinstance(item, list) and any(map(value.get, _TLS_FIELDS)):
                if any(isinstance(port, dict) and str(port.get("protocol")).upper() != "TCP" for port in item):
                    yield f"{inner} {ONLY_TCP_WARNING}"
            elif key == "toPorts" and isinstance(item, list) and value.get("toFQDNs"):
                for port in _named_ports(item):
                    yield f"{inner}: the port name {port!r} never matches under toFQDNs; use its number"
            yield from describe_idle_names(inner, item)


def _named_ports(value: Value) -> Iterator[str]:
    if isinstance(value, list):
        yield from (port for item in value for port in _named_ports(item))
    elif isinstance(value, dict):
        port = value.get("port")
        yield from (port,) if isinstance(port, str) and port.strip("0123456789") else _named_ports(value.get("ports"))


def _why_unmatchable(pattern: str, *, is_peer: bool) -> str:
    labels = pattern.split(".")
    shortest = [label.replace("*", "") or "a" for label in labels]
    if pattern and not all(labels):
        return "it has an empty label" + (
            f"; write {SUBDOMAINS}{pattern[1:]} for subdomains" if all(labels[1:]) else ""
        )
    if max(map(len, shortest)) > _LABEL_LENGTH or len(".".join(shortest)) > _NAME_LENGTH:
        return f"a name has at most {_NAME_LENGTH} characters, and each label at most {_LABEL_LENGTH}"
    if is_peer and len(labels) == 4 and all(map(str.isdecimal, labels)):
        return "addresses are not looked up; use toCIDR"
    return ""
