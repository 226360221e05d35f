"""Converts ``toServices`` rules into the pods and addresses that they match.

The counterpart in Cilium is pkg/policy/k8s/service.go.

A Service's selector matches pods in its namespace, and a listed backend matches its address. Unlike
in Cilium, a listed address also matches a pod with that address, because a deny rule would
otherwise miss the pod.

The selector of a global Service covers all clusters. The selector of any other Service covers only
the local cluster.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from cilia.contracts.gateway_labels import may_be_gateway
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.service_parts import ServicePart
from cilia.model.policy.engine.gateways import select_replicas
from cilia.model.policy.engine.rules import (
    ALL_PEERS,
    CIDR,
    NAMESPACED,
    AddressList,
    Clusters,
    Operator,
    Policy,
    Prefix,
    Requirement,
    Rule,
    Selector,
    ServiceReference,
    parse_prefix,
)
from cilia.model.policy.engine.service_index import ServiceIndex


def with_peers(policy: Policy, services: ServiceIndex) -> Policy:
    """Return a policy with its ``toServices`` references expanded into the current peers."""

    def filled(rule: Rule) -> Rule:
        if rule.deny and any(map(services.may_be_unreadable, rule.services)):
            return replace(rule, peers=(ALL_PEERS,))  # the backends are unknown, so any peer may be one
        parts = map(services.parts_of, sorted(services.find(rule.services)))
        peers = dict.fromkeys(peer for each in parts for peer in peers_of(each, deny=rule.deny))
        return replace(rule, peers=tuple(peers)) if rule.services else rule

    return policy.with_rules(filled) if policy.services else policy


def peers_of(parts: Sequence[ServicePart], *, deny: bool) -> Iterator[Selector]:
    """Yield the peer selectors for a Service. ``parts`` has the Service and then its slices."""
    service, listed = parts[0], listed_prefixes(parts)
    yield from (Selector((Requirement(CIDR, str(prefix), Operator.EXISTS),)) for prefix in listed)
    if service.selector:
        yield select_pods(service)
    elif may_be_gateway(service.service):  # its slices lag behind its replicas during a rollout
        yield select_replicas(service.service)
    listed += (parse_prefix(address) for part in parts for address in part.pod_addresses)
    if listed:
        ipv4, ipv6 = (frozenset(int(each[0]) for each in listed if each.version == version) for version in (4, 6))
        yield Selector((NAMESPACED,), listed=AddressList(ipv4, ipv6, one_suffices=deny))


def select_pods(service: ServicePart) -> Selector:
    """Return the selector of a Service that has one."""
    labels = sorted((*service.selector.items(), (NAMESPACE, service.service.partition("/")[0])))
    requirements = tuple(Requirement("k8s", key, Operator.IN, (value,)) for key, value in labels)
    return Selector(requirements, clusters=Clusters.ALL if service.is_global else Clusters.LOCAL)


def listed_prefixes(parts: Sequence[ServicePart]) -> list[Prefix]:
    """Return the addresses of a Service that need a CIDR identity while a policy refers to it.

    If the Service has a selector, its pods are assumed to be local. Otherwise they may be in
    another cluster, so their addresses are included.
    """
    listed = {address for part in parts for address in part.addresses}
    listed.update(address for part in parts if not parts[0].selector for address in part.pod_addresses)
    return [*map(parse_prefix, sorted(listed))]


def prefixes_behind(references: Iterable[ServiceReference], services: ServiceIndex) -> set[str]:
    """Return the addresses that need a CIDR identity, for all Services that the references
    match.
    """
    return {str(each) for service in services.find(references) for each in listed_prefixes(services.parts_of(service))}
