"""Finds the rules whose effect on gateways differs from Cilium's (docs/guides/gateway-policy.md).

Cilium's Envoy evaluates the client's and the gateway's policy against the chosen backend. Here a
request is two connections, and a gateway is also a pod of its namespace.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Final

from cilia.contracts.gateway_labels import GATEWAY_KEY, INGRESS, is_gateway_id, replica_labels
from cilia.contracts.gateways import GatewayKey, GatewayListener, GatewayPart
from cilia.contracts.identities import FIRST_ALLOCATED, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import DEFAULT_SOURCE, NAME_OF_NAMESPACE, NAMESPACE_LABELS
from cilia.model.policy.engine.rules import Policy, PortRange, Rule, Selector, Spec
from cilia.model.policy.engine.selectors import Peer, excludes_pods, make_peer, selects, tests_only_cluster

_CILIUM_GATEWAY: Final = make_peer(Identity(Reserved.INGRESS), frozenset({INGRESS}))
_DNS_PORT: Final = 53


def describe_gateway_differences(policy: Policy, gateways: Collection[str]) -> list[str]:
    """Return how a policy treats some gateways, given by ID, differently than in Cilium."""
    replicas = {each: _replica_of(each) for each in sorted(gateways) if is_gateway_id(each)}
    texts: list[str] = []
    for spec in policy.specs if replicas else ():
        texts += _check_subject(spec)
        texts += _check_client(spec, replicas.values())
        for rule in spec.rules:
            matched = [name for name, replica in replicas.items() if _may_match(rule, replica)]
            if matched and not any(selects(each, _CILIUM_GATEWAY) for each in rule.peers or ()) and rule.peers:
                verb = "deny" if rule.deny else "allow"
                texts.append(f"{rule.path} can also {verb} the gateway {matched[0]}, as a pod of its namespace")
    return list(dict.fromkeys(texts))


def describe_unreadable_https(policy: Policy, parts: Mapping[GatewayKey, GatewayPart]) -> str:
    """Describe a gateway's ingress rule that expects HTTP on the port of an HTTPS listener."""
    rules = (rule for spec in policy.specs if selects(spec.subject, _CILIUM_GATEWAY) for rule in spec.rules)
    for rule in (each for each in rules if not each.egress and each.layer7 and each.layer7.http):
        ranges = [each for each in rule.ports or () if isinstance(each, PortRange)]
        for key, part in parts.items():
            port = part.value.port if isinstance(part.value, GatewayListener) and part.value.certificates else -1
            if any(each.first <= port <= each.last for each in ranges):
                return f"{rule.path} blocks HTTPS on port {port} of {key.gateway}; move its HTTP rules to egress"
    return ""


def _check_subject(spec: Spec) -> Iterator[str]:
    for rule in spec.rules if selects(spec.subject, _CILIUM_GATEWAY) else ():
        if not rule.egress and rule.ports and not _is_for_dns(rule):
            yield f"on a gateway, the ports of {rule.path} mean those of its listeners, not of its backends"
        if not rule.egress and rule.layer7:
            yield f"on a gateway, {rule.path} cannot read HTTPS requests; move its HTTP rules to egress"


def _check_client(spec: Spec, replicas: Collection[Peer]) -> Iterator[str]:
    if excludes_pods(spec.subject):
        return
    rules = [rule for rule in spec.rules if rule.egress and not _is_for_dns(rule)]
    allows = [rule for rule in rules if not rule.deny]
    reaching = [rule for rule in allows if any(_may_match(rule, each) for each in replicas)]
    is_unlimited = any(rule.ports is None and _names_all_pods(rule) for rule in allows)
    if any(rule.deny and _names_pods(rule) for rule in rules) or (reaching and not is_unlimited):
        yield "its egress rules do not apply behind a gateway: a pod that may reach a listener can use all its routes"
    if any(map(_names_pods, allows)) and not any(rule.ports is None for rule in reaching):
        yield "to reach a backend through a gateway, its pods need egress to the entity ingress on the listener's port"


def _names_pods(rule: Rule) -> bool:
    return rule.peers is None or bool(rule.services) or not all(map(excludes_pods, rule.peers))


def _names_all_pods(rule: Rule) -> bool:
    return rule.peers is None or any(map(tests_only_cluster, rule.peers))


def _is_for_dns(rule: Rule) -> bool:
    return bool(rule.ports) and all(each == PortRange(each.protocol, _DNS_PORT, _DNS_PORT) for each in rule.ports or ())


def _may_match(rule: Rule, replica: Peer) -> bool:
    if _is_for_dns(rule):
        return False
    name = replica.labels[DEFAULT_SOURCE, GATEWAY_KEY]
    if rule.peers is None or any(each.name == name for each in rule.services):
        return True
    return any(selects(_with_known_labels(each), replica) for each in rule.peers)


def _with_known_labels(selector: Selector) -> Selector:
    """Drop the requirements on a namespace's labels other than its name, which files may lack."""
    name = NAMESPACE_LABELS + NAME_OF_NAMESPACE
    known = (each for each in selector.requirements if each.key == name or not each.key.startswith(NAMESPACE_LABELS))
    return replace(selector, requirements=tuple(known))


@lru_cache(maxsize=1024)
def _replica_of(gateway: str) -> Peer:
    return make_peer(Identity(FIRST_ALLOCATED), replica_labels(gateway))
