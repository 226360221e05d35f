"""Resolves the ``networks`` of ClusterNetworkPolicies, which include pods and nodes.

External addresses and local nodes have an identity for each prefix. Pods and the nodes of remote
clusters have one identity for both address families, so their selectors apply in one family only.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from cilia.contracts.inspection import ClusterNetworks
from cilia.contracts.labels import CLUSTER
from cilia.model.policy.engine.rules import (
    NAMESPACED,
    RESERVED,
    AddressList,
    Block,
    Clusters,
    FamilyPeers,
    Operator,
    Policy,
    Prefix,
    Requirement,
    Selector,
    parse_prefix,
    within,
)

_UNLABELLED: Final = tuple(Requirement(RESERVED, name, Operator.EXISTS) for name in ("init", "health", "unmanaged"))
_UNLABELLED_PODS: Final = tuple(Selector((each,)) for each in _UNLABELLED)
_NO_POD: Final = tuple(replace(each, operator=Operator.ABSENT) for each in (NAMESPACED, *_UNLABELLED))
REMOTE_NODES: Final = Selector((Requirement(RESERVED, "remote-node", Operator.EXISTS),), lacks_address=True)
"""The nodes of remote clusters. Each local node has a prefix label (:mod:`.node_criteria`)."""


def select_networks(prefixes: Collection[Prefix]) -> tuple[Selector, ...] | None:
    """Return the external addresses and local nodes in some networks; None for every peer."""
    if len({each.version for each in prefixes if not each.prefixlen}) > 1:
        return None
    return tuple(Selector(_NO_POD, Block(each)) for each in prefixes)


def with_family_peers(policy: Policy, clusters: Collection[ClusterNetworks]) -> Policy:
    """Return a policy with the pods and the remote clusters' nodes of its ``networks``."""
    if not any(spec.tier for spec in policy.specs):
        return policy
    return policy.with_rules(lambda rule: replace(rule, by_family=tuple(_by_family(rule.prefixes, clusters))))


def _by_family(prefixes: Collection[Prefix], clusters: Collection[ClusterNetworks]) -> Iterator[FamilyPeers]:
    for version in sorted({each.version for each in prefixes}):
        named = sorted((each for each in prefixes if each.version == version), key=str)
        if not all(each.prefixlen for each in named):
            yield FamilyPeers(
                version, (Selector((NAMESPACED,), clusters=Clusters.ALL), *_UNLABELLED_PODS, REMOTE_NODES)
            )
            continue
        found = [*_select_local(named, clusters), *_select_remote(named, [each for each in clusters if each.cluster])]
        certain, possible = (tuple(each for each, share in found if share is wanted) for wanted in (True, False))
        yield FamilyPeers(version, certain, possible)


def _select_local(
    named: Sequence[Prefix], clusters: Iterable[ClusterNetworks]
) -> Iterator[tuple[Selector, bool | None]]:
    has_all = _contain_all(named, (text for each in clusters if not each.cluster for text in each.pods))
    yield from ((each, has_all) for each in _UNLABELLED_PODS)
    if has_all:
        yield Selector((NAMESPACED,), clusters=Clusters.LOCAL), True
        return
    yield from ((Selector((NAMESPACED,), Block(each)), True) for each in named)
    if len(single := [each for each in named if each.num_addresses == 1]) > 1:  # the pods of one identity
        ipv4, ipv6 = (frozenset(int(each[0]) for each in single if each.version == version) for version in (4, 6))
        yield Selector((NAMESPACED,), listed=AddressList(ipv4, ipv6, one_suffices=False)), True


def _select_remote(
    named: Sequence[Prefix], remotes: Collection[ClusterNetworks]
) -> Iterator[tuple[Selector, bool | None]]:
    shares = {each.cluster: _contain_all(named, each.pods) for each in remotes}
    for has_all in (True, False):
        if names := tuple(sorted(name for name, share in shares.items() if share is has_all)):
            yield Selector((NAMESPACED, Requirement("k8s", CLUSTER, Operator.IN, names))), has_all
    # A node also has gateway addresses in the pod networks.
    yield REMOTE_NODES, _contain_all(named, (text for each in remotes for text in (*each.pods, *each.nodes)))


def _contain_all(named: Sequence[Prefix], texts: Iterable[str]) -> bool | None:
    """Return whether prefixes contain all networks of their family; None if they overlap none."""
    networks = [each for each in map(parse_prefix, texts) if each.version == named[0].version]
    inside = [any(within(network, each) for each in named) for network in networks]
    return all(inside) if any(inside) or any(within(each, network) for each in named for network in networks) else None
