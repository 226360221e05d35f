"""Parses the specs of CiliumNetworkPolicy and CiliumClusterwideNetworkPolicy (cilium.io/v2)."""

import re
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from cilia.contracts.layer7 import Layer7Rule
from cilia.contracts.protocols import IpProtocol
from cilia.manifests.documents import Field, Mapping, Value, path_in_object, read_both, read_each
from cilia.manifests.objects import write_json
from cilia.model.policy.engine.rules import Ports, Rule, Selector, Spec, split_named_ports
from cilia.model.policy.engine.unprotected import deny_unprotected
from cilia.model.policy.language import layer7
from cilia.model.policy.language.addresses import mark_source_cidr, read_cidr_set, read_prefix, select_prefix
from cilia.model.policy.language.authentication import read_authentication
from cilia.model.policy.language.entities import read_entities
from cilia.model.policy.language.hosts import check_host_rule, warn_of_named_ports
from cilia.model.policy.language.http import read_layer7
from cilia.model.policy.language.names import read_dns_rule, read_patterns
from cilia.model.policy.language.ports import cilium_ports, icmp_types
from cilia.model.policy.language.selectors import cilium_key, read_selector, read_subject, scope_peer, select_nodes
from cilia.model.policy.language.services import read_service

SECTIONS: Final = ("ingress", "ingressDeny", "egress", "egressDeny")
MAX_RULES: Final = 5000
"""Maximum number of rules in one policy."""
_PEER_KINDS: Final = ("Endpoints", "CIDR", "CIDRSet", "Entities", "Groups", "Nodes", "Services", "FQDNs")
_EGRESS_ONLY: Final = ("Services", "FQDNs")
_PROTECTION_PATTERN: Final = re.compile(
    r'"authentication":(?!null|\{"mode":"disabled"\})|"originatingTLS":(?!null)|"trustedCA":"[^"]|"mismatch":"(?!LOG")'
)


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
