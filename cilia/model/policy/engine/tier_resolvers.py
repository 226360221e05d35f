"""Selects the DNS servers whose answers count for ``domainNames``.

A server decides which addresses a name opens, so the author of a namespace must not control it.
"""

from collections.abc import Iterator
from typing import Final

from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS
from cilia.contracts.tables import DNS_PROTOCOLS
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.policy.engine.rules import (
    RESERVED,
    Action,
    Clusters,
    Operator,
    PortRange,
    Requirement,
    Rule,
    Selector,
    Spec,
    Tier,
)

_PORTS: Final = tuple(PortRange(each, DNS_PORT, DNS_PORT) for each in DNS_PROTOCOLS)
_OWN_NODE: Final = Selector((Requirement(RESERVED, "host", Operator.EXISTS),))
_CLUSTER_DNS: Final = Selector(
    (
        Requirement("k8s", NAMESPACE, Operator.IN, ("kube-system",)),
        Requirement("k8s", "k8s-app", Operator.IN, ("coredns", "kube-dns", "node-local-dns")),
    ),
    clusters=Clusters.LOCAL,
)


def resolver_rules(spec: Spec) -> Iterator[Rule]:
    """Yield a rule for the servers that a tiered spec makes its subjects trust, if it has any."""
    peers = [_OWN_NODE, _CLUSTER_DNS] if spec.has_domain_names else []
    if spec.tier is Tier.ADMIN:
        peers += (each for rule in spec.rules for each in named_resolvers(rule))
    if peers:
        yield Rule(True, False, tuple(dict.fromkeys(peers)), _PORTS, action=Action.LEARN)


def accepts_dns(rule: Rule) -> bool:
    """Return True for an egress Accept that names port 53 by itself."""
    return rule.egress and rule.action is Action.ACCEPT and any(each in _PORTS for each in rule.ports or ())


def named_resolvers(rule: Rule) -> list[Selector]:
    """Return the peers that an Admin rule singles out as DNS servers."""
    return [*filter(_is_specific, rule.peers or ())] if accepts_dns(rule) else []


def _is_specific(peer: Selector) -> bool:
    """Return False if any namespace can have such a server. Authors choose their pods' labels."""
    if peer.block:
        return peer.block.cidr.prefixlen > 0
    return any(
        each.source == RESERVED or (each.operator is Operator.IN and each.key.startswith(NAMESPACE_LABELS))
        for each in peer.requirements
    )
