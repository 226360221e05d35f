"""Parses the specs of CiliumNetworkPolicy and CiliumClusterwideNetworkPolicy (cilium.io/v2)."""

import re
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from cilia.contracts.layer7 import Layer7Rule
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.tables import DNS_PROTOCOLS
from cilia.manifests.documents import Field, Mapping, Value, path_in_object, read_both, read_each
from cilia.manifests.objects import write_json
from cilia.model.dns.patterns import normalize_pattern
from cilia.model.policy.engine.rules import (
    ANY_SOURCE,
    Authentication,
    Ports,
    Rule,
    Selector,
    ServiceReference,
    Spec,
    split_named_ports,
)
from cilia.model.policy.engine.unprotected import deny_unprotected
from cilia.model.policy.language import layer7
from cilia.model.policy.language.addresses import mark_source_cidr, read_cidr_set, read_prefix, select_prefix
from cilia.model.policy.language.entities import read_entities
from cilia.model.policy.language.hosts import check_host_rule, warn_of_named_ports
from cilia.model.policy.language.http import read_layer7
from cilia.model.policy.language.ports import cilium_ports, icmp_types, protocol_name
from cilia.model.policy.language.selectors import cilium_key, read_selector, read_subject, scope_peer, select_nodes

SECTIONS: Final = ("ingress", "ingressDeny", "egress", "egressDeny")
MAX_RULES: Final = 5000
"""Maximum number of rules in one policy."""
_PEER_KINDS: Final = ("Endpoints", "CIDR", "CIDRSet", "Entities", "Groups", "Nodes", "Services", "FQDNs")
_EGRESS_ONLY: Final = ("Services", "FQDNs")
_PROTECTION_PATTERN: Final = re.compile(
    r'"authentication":(?!null|\{"mode":"disabled"\})|"originatingTLS":(?!null)|"trustedCA":"[^"]|"mismatch":"(?!LOG")'
)
_NAME_RE: Final = re.compile(r"[-_a-zA-Z0-9.]{1,255}")
_PATTERN: Final = re.compile(r"[-_a-zA-Z0-9.*]{1,255}")


class _PortGroup(NamedTuple):
    """Ports of a rule that have the same DNS, HTTP or TLS rules. No ports means all."""

    ports: Ports
    dns: tuple[str, ...] = ()
    proxied: Layer7Rule | None = None


def read_specs(body: Mapping, namespace: str) -> tuple[Spec, ...]:
    """Read ``spec`` and ``specs`` of an object."""
    found = [item for item in (body.get("spec"),) if item is not None]
    found += body.listed("specs")
    if not found:
        body.at.refuse("the object has neither spec nor specs")
    return tuple(spec for some in read_each(found, lambda at: read_spec(at, namespace)) for spec in some)


def read_spec(at: Field, namespace: str) -> tuple[Spec, ...]:
    """Read one spec, for pods or for nodes."""
    body = at.mapping().only(
        "endpointSelector", "nodeSelector", *SECTIONS, "enableDefaultDeny", "labels", "description", "log"
    )
    _check_texts(body)
    present = {name: items for name in SECTIONS if (items := body.listed(name))}
    subject, rules = read_both(
        lambda: _read_subject(body, namespace),
        lambda: _read_rules(present, namespace, for_nodes="nodeSelector" in body),
    )
    if not present:
        at.refuse(f"needs at least one rule in {', '.join(SECTIONS)}")
    ingress, egress = _read_isolation(body)
    return (
        Spec(
            subject,
            rules,
            isolates_ingress=ingress and not present.keys().isdisjoint(("ingress", "ingressDeny")),
            isolates_egress=egress and not present.keys().isdisjoint(("egress", "egressDeny")),
        ),
    )


def _read_rules(sections: dict[str, list[Field]], namespace: str, *, for_nodes: bool) -> tuple[Rule, ...]:
    listed = ((item, name) for name, items in sections.items() for item in items)
    read = read_each(listed, lambda each: read_rule(*each, namespace, for_nodes=for_nodes))
    return tuple(part for rules in read for rule in rules for part in split_named_ports(rule))


def _check_texts(body: Mapping) -> None:
    body.read("description", Field.text, "")
    body.inner("log").only("value").read("value", Field.text, "")
    for item in body.listed("labels"):
        label = item.mapping().only("key", "value", "source", "cidr")
        label.require("key").text()


def _read_subject(body: Mapping, namespace: str) -> Selector:
    endpoints, nodes = body.get("endpointSelector"), body.get("nodeSelector")
    if nodes is None:
        return read_subject(body.require("endpointSelector"), cilium_key, namespace)
    if namespace:
        nodes.refuse("only a CiliumClusterwideNetworkPolicy can select nodes")
    if endpoints is not None:
        nodes.refuse("cannot be combined with endpointSelector; select either endpoints or nodes")
    return replace(read_selector(nodes, cilium_key), is_node_selector=True)


def _read_isolation(body: Mapping) -> tuple[bool, bool]:
    option = body.inner("enableDefaultDeny").only("ingress", "egress")
    return option.read("ingress", Field.boolean, True), option.read("egress", Field.boolean, True)


def read_rule(at: Field, section: str, namespace: str, *, for_nodes: bool = False) -> list[Rule]:
    """Read one rule of a section, such as ``ingressDeny``.

    Its plain ports and each DNS, HTTP or TLS rule become separate rules with the same path.
    """
    egress, deny = section.startswith("egress"), section.endswith("Deny")
    prefix = "to" if egress else "from"
    kinds = [kind for kind in _PEER_KINDS if egress or kind not in _EGRESS_ONLY]
    if deny:
        kinds = [kind for kind in kinds if kind != "FQDNs"]
    removed = f"{prefix}Requires"
    body = at.mapping().only(
        *(prefix + kind for kind in kinds), removed, "toPorts", "icmps", *(() if deny else ("authentication",))
    )
    if (requires := body.get(removed)) is not None and requires.items():
        requires.refuse("is no longer supported; add the labels to the peer selectors instead")
    marked = len(at.document.unenforced)
    present = [item for kind in kinds if (item := body.get(prefix + kind)) is not None]
    peers, parts = read_both(
        lambda: _read_peers(present, prefix, namespace), lambda: _read_ports(body, namespace, egress=egress, deny=deny)
    )
    has_names = bool(body.listed("toFQDNs")) or any(part.dns for part in parts)
    rule = read_authentication(body, Rule(egress, deny, peers, None, path_in_object(at)), has_names=has_names)
    if for_nodes:
        check_host_rule(body, rule.authentication)
        if not egress:
            warn_of_named_ports(body)
    if len(present) == 1 and (services := body.listed("toServices")):
        rule = replace(rule, services=tuple(map(read_service, services)))
    elif len(present) == 1 and (fqdns := body.get("toFQDNs")) is not None:
        rule = replace(rule, fqdns=read_patterns(fqdns))
    if unenforced := at.document.unenforced[marked:]:  # a rule that can't be enforced yet opens nothing
        rule = replace(rule, ports=tuple(dict.fromkeys(port for part in parts for port in part.ports)) or None)
        in_peers = any(each.startswith(item.path) for each in unenforced for item in present)
        if not deny and protects_traffic(at.value) and (denial := deny_unprotected(rule, has_unknown_peers=in_peers)):
            denied = "its peers" if denial.peers == rule.peers else "its peers and all external addresses"
            at.warn(f"is not enforced, so it denies {denied} on its ports, which must not be reached unprotected")
            return [denial]
        return [Rule(egress, deny, None if deny else (), rule.ports, rule.path)]
    if not present and not parts[0].ports:
        rule = replace(rule, peers=())  # an empty rule only turns default deny on
    return [
        replace(rule, ports=ports or None, dns=dns, layer7=None if rule.deny or for_nodes else proxied)
        for ports, dns, proxied in parts
    ]


def protects_traffic(rule: Value) -> bool:
    """Return True if a rule has authentication, TLS origination, a client CA or a header action.

    These also apply to traffic that other rules allow, so dropping the rule would not fail closed.
    """
    return _PROTECTION_PATTERN.search(write_json(rule)) is not None


def _read_peers(present: list[Field], prefix: str, namespace: str) -> tuple[Selector, ...] | None:
    filled = [item for item in present if item.items()]
    if len(filled) > 1:
        first, second = (item.path.rpartition(".")[2] for item in filled[:2])
        filled[1].refuse(f"cannot be combined with {first} in one rule; move {second} to a separate rule")
    found: list[Selector] = []
    for item in filled:
        selectors = _PEER_READERS[item.path.rpartition(f".{prefix}")[2]](item, namespace)
        if selectors is None:
            return () if len(filled) < len(present) else None
        found += map(mark_source_cidr, selectors) if prefix == "from" else selectors
    if not present:
        return None
    return () if len(filled) < len(present) else tuple(dict.fromkeys(found))


def _read_endpoints(at: Field, namespace: str) -> list[Selector]:
    return [
        scope_peer(each, namespace=namespace)
        for each in read_each(at.items(), lambda item: read_selector(item, cilium_key))
    ]


def _read_entities(at: Field, _: str) -> list[Selector] | None:
    selectors = read_entities(at)
    return None if selectors is None else list(selectors)


def _read_cidrs(at: Field, _: str) -> list[Selector]:
    return [select_prefix(prefix) for prefix in read_each(at.items(), read_prefix)]


def _read_cidr_sets(at: Field, _: str) -> list[Selector]:
    return read_each(at.items(), read_cidr_set)


def _read_nodes(at: Field, _: str) -> list[Selector]:
    return read_each(at.items(), select_nodes)


def _read_services(at: Field, _: str) -> list[Selector]:
    read_each(at.items(), read_service)
    return []  # the engine expands Services into peers


def _read_fqdns(at: Field, _: str) -> list[Selector]:
    read_patterns(at)
    return []  # names have no identity


def _read_groups(at: Field, _: str) -> list[Selector]:
    for item in at.items():
        layer7.check_group(item)
    at.mark_unenforced()
    return []


PeerReader = Callable[[Field, str], list[Selector] | None]
_PEER_READERS: Final[dict[str, PeerReader]] = {
    "Endpoints": _read_endpoints,
    "Entities": _read_entities,
    "CIDR": _read_cidrs,
    "CIDRSet": _read_cidr_sets,
    "Nodes": _read_nodes,
    "Services": _read_services,
    "FQDNs": _read_fqdns,
    "Groups": _read_groups,
}


def _read_ports(body: Mapping, namespace: str, *, egress: bool, deny: bool) -> list[_PortGroup]:
    if body.listed("icmps") and body.listed("toPorts"):
        body.require("icmps").refuse("cannot be combined with toPorts; move icmps to a separate rule")
    read = partial(
        _read_port_rule, namespace=namespace, egress=egress, deny=deny, has_fqdns=bool(body.listed("toFQDNs"))
    )
    found = read_each(body.listed("toPorts"), read)
    for item in body.listed("icmps"):
        found.append(_PortGroup(item.mapping().only("fields").read("fields", icmp_types, ())))
    plain = tuple(dict.fromkeys(port for ports, dns, proxied in found if not (dns or proxied) for port in ports))
    limited = [part for part in found if part.dns or part.proxied]
    return [_PortGroup(plain), *limited] if plain or not limited else limited


def _read_port_rule(at: Field, *, namespace: str, egress: bool, deny: bool, has_fqdns: bool) -> _PortGroup:
    body = at.mapping().only("ports", *(() if deny else layer7.FIELDS))
    numbers: Ports = body.read("ports", cilium_ports, ())
    if not any(name in body for name in layer7.FIELDS):
        return _PortGroup(numbers)
    layer7.check_port_rule(body, egress=egress)
    if proxied := read_layer7(body, namespace):
        return _PortGroup(tuple(port for port in numbers if port.protocol == IpProtocol.TCP), proxied=proxied)
    return _PortGroup(*read_dns_rule(body, numbers, has_fqdns=has_fqdns))


# Parses a rule's ``authentication`` (docs/guides/authentication.md).


def read_authentication(body: Mapping, rule: Rule, *, has_names: bool) -> Rule:
    """Return the rule with its mode. ``test-always-fail`` makes it a deny rule.

    Args:
        has_names: The rule has ``toFQDNs`` or a DNS rule.
    """
    at = body.get("authentication")
    if at is None:
        return rule
    mode = Authentication(at.mapping().only("mode").require("mode").one_of([each.value for each in Authentication]))
    if has_names and mode is not Authentication.DISABLED:
        at.mark_unenforced("cannot be enforced together with toFQDNs or a DNS rule")
    return replace(rule, authentication=mode, deny=mode is Authentication.ALWAYS_FAIL)


# Parses ``toFQDNs`` and DNS rules.


def read_patterns(at: Field) -> tuple[str, ...]:
    """Read ``toFQDNs`` or ``rules.dns`` as distinct, normalized patterns."""
    return tuple(dict.fromkeys(read_each(at.items(), _read_pattern)))


def _read_pattern(at: Field) -> str:
    body = at.mapping().only("matchName", "matchPattern")
    name, pattern = body.get("matchName"), body.get("matchPattern")
    if (name is None) == (pattern is None):
        at.refuse("needs exactly one of matchName and matchPattern")
    if name is not None and not _NAME_RE.fullmatch(name.text()):
        name.refuse("is not a valid DNS name" + ("; use matchPattern for wildcards" if "*" in name.text() else ""))
    if pattern is not None and not _PATTERN.fullmatch(pattern.text()):
        pattern.refuse("is not a valid DNS name pattern")
    return normalize_pattern((name or body.require("matchPattern")).text())


def read_dns_rule(body: Mapping, ports: Ports, *, has_fqdns: bool) -> tuple[Ports, tuple[str, ...]]:
    """Return the ports that an element of ``toPorts`` opens, and the patterns of its DNS rule.

    As in Cilium, ``rules: {}`` and ``dns: []`` are not DNS rules. In a DNS rule, the protocol ANY
    means UDP and TCP. A rule that cannot work is marked as unenforced instead of being refused,
    because stored policies may have one.

    Args:
        ports: The element's ``ports``.
        has_fqdns: The peers of the rule are ``toFQDNs``.
    """
    rules = body.get("rules")
    if rules is None or rules.mapping().read("http", Field.items, None):
        return ports, ()
    patterns: tuple[str, ...] = rules.mapping().read("dns", read_patterns, ())
    if not ports:
        rules.mark_unenforced('cannot be enforced without ports, such as {port: "53", protocol: ANY}')
    elif not patterns:
        return ports, ()
    elif has_fqdns:
        rules.mark_unenforced("cannot be enforced under toFQDNs; move it to a rule that selects the DNS server")
    elif any(protocol_name(item) not in ("ANY", "UDP", "TCP") for item in body.require("ports").items()):
        rules.mark_unenforced("DNS rules are enforced on UDP and TCP only")
    return tuple(port for port in ports if port.protocol in DNS_PROTOCOLS), patterns


# Parses ``toServices``. As in Cilium, a reference without a namespace matches all namespaces.


def read_service(at: Field) -> ServiceReference:
    """Read a reference by name or by labels."""
    body = at.mapping().only("k8sService", "k8sServiceSelector")
    by_name = body.get("k8sService")
    if (by_name is None) == (body.get("k8sServiceSelector") is None):
        at.refuse("needs exactly one of k8sService and k8sServiceSelector")
    if by_name is not None:
        fields = by_name.mapping().only("serviceName", "namespace")
        return ServiceReference(_read_namespace(fields), _read_name(fields.require("serviceName")))
    fields = body.require("k8sServiceSelector").mapping().only("selector", "namespace")
    return ServiceReference(_read_namespace(fields), labels=read_selector(fields.require("selector"), _read_key))


def _read_namespace(fields: Mapping) -> str:
    at = fields.get("namespace")
    return _read_name(at) if at is not None and at.text() else ""


def _read_name(at: Field) -> str:
    if not is_label(at.text()):
        at.refuse(f"is not a valid name: {LABEL_IN_WORDS}")
    return at.text()


def _read_key(at: Field, text: str) -> tuple[str, str]:
    source, key = cilium_key(at, text)
    if source not in ("k8s", ANY_SOURCE):
        at.refuse(f"Services have no labels from the source {source!r}")
    return source, key
