"""Decides which egress gateway policy, and which of its gateway groups, applies to a packet.

A policy covers its destinations less its own exclusions. Among the policies that cover an address,
the longest destination prefix wins, and then the first name. Callers must leave out destinations
inside the cluster.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import NamedTuple

from cilia.contracts.announcements import selects
from cilia.contracts.egress import MAX_PREFIXES, EgressPolicy, GatewayGroup
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE, Label

Network = IPv4Network | IPv6Network


class Selection(NamedTuple):
    """A policy that selects a pod."""

    policy: EgressPolicy
    group: GatewayGroup | None
    """The pod's group. None means drop, because the labels of the pod or its node are unknown."""


def select(
    policies: Iterable[EgressPolicy], labels: Iterable[str], node_labels: Mapping[str, str] | None, pod: str
) -> tuple[Selection, ...]:
    """Return the policies that select a pod, sorted by name.

    Args:
        labels: The pod's labels, each as ``source:key=value``.
        node_labels: The labels of the pod's node; None if they are unknown.
        pod: ``namespace/name``, which chooses among a policy's groups.
    """
    given = tuple(labels)
    own = {key: value for source, key, value in map(Label.parse, given) if source == DEFAULT_SOURCE}
    if NAMESPACE not in own:  # not a workload, or one that has no labels yet
        waiting = sorted(policies, key=lambda each: each.name) if "reserved:init" in given else []
        return tuple(Selection(each, None) for each in waiting)
    found, of_node = [], dict(node_labels or {})
    for policy in policies:
        wanted = [each.nodes for each in policy.selectors if selects(each.pods, own)]
        if wanted and node_labels is None and all(wanted):
            found.append(Selection(policy, None))
        elif any(selects(each, of_node) for each in wanted):
            found.append(Selection(policy, choose_group(policy, pod)))
    return tuple(sorted(found, key=lambda each: each.policy.name))


def choose_group(policy: EgressPolicy, pod: str) -> GatewayGroup | None:
    """Return the group that a pod uses while all gateways work."""
    ranked = rank_groups(policy, pod)
    return min(ranked, key=lambda group: (not group.nodes, all(each.is_draining for each in group.nodes)), default=None)


def rank_groups(policy: EgressPolicy, pod: str) -> list[GatewayGroup]:
    """Sort the groups for a pod by rendezvous hashing, so that a new one moves the fewest pods."""
    return sorted(policy.groups, key=lambda group: blake2b(f"{group.id}/{pod}".encode()).digest(), reverse=True)


@lru_cache(maxsize=MAX_PREFIXES)
def parse_network(cidr: str) -> Network:
    """Parse a CIDR of a policy."""
    return ip_network(cidr)


def resolve_prefixes(selections: Sequence[Selection]) -> dict[Network, Selection | None]:
    """Return a pod's entries for a longest-prefix lookup. None means that no policy applies."""
    marks: dict[Network, dict[int, bool]] = {}
    for index, (policy, _) in enumerate(selections):
        for cidrs, is_destination in ((policy.destinations, True), (policy.excluded, False)):
            for cidr in cidrs:
                marks.setdefault(parse_network(cidr), {})[index] = is_destination
    entries: dict[Network, Selection | None] = {}
    # The prefixes around the current one. Each has the rank of every policy that covers it.
    outer: list[tuple[Network, dict[int, tuple[int, str]]]] = []
    for network in sorted(marks, key=lambda each: (each.version, int(each.network_address), each.prefixlen)):
        while outer and network.network_address not in outer[-1][0]:
            outer.pop()
        ranks = dict(outer[-1][1]) if outer else {}
        for index, is_destination in marks[network].items():
            ranks.pop(index, None)
            if is_destination:
                ranks[index] = -network.prefixlen, selections[index].policy.name
        outer.append((network, ranks))
        entries[network] = selections[min(ranks, key=ranks.__getitem__)] if ranks else None
    return entries


def match(selections: Sequence[Selection], destination: str) -> Selection | None:
    """Return the selection that applies to an address outside the cluster, if any."""
    return look_up(resolve_prefixes(selections), destination)


def look_up(entries: Mapping[Network, Selection | None], destination: str) -> Selection | None:
    """Return the entry of the longest prefix that contains an address."""
    address = ip_address(destination)
    if address.is_link_local:  # as in the data plane; at a gateway, it would be another server
        return None
    covering = [network for network in entries if address in network]
    return entries[max(covering, key=lambda each: each.prefixlen)] if covering else None
