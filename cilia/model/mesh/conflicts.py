"""Finds conflicts between two clusters of a mesh, such as overlapping pod networks."""

from collections.abc import Iterable, Iterator
from itertools import product

from cilia.contracts.mesh import Membership
from cilia.model.mesh.claims import Conflict, find_invalid_claim, network_of


def find_conflict(candidate: Membership, ours: Membership, others: Iterable[Membership]) -> Conflict | None:
    """Return the first reason why a cluster cannot be connected; None if it can.

    Args:
        ours: The claims of the local cluster.
        others: The connected remote clusters. An entry with the candidate's name holds its earlier
            claims. The candidate must keep that ID and those pod networks, but may add networks.
    """
    if found := find_invalid_claim(candidate) or clash(candidate, ours):
        return found
    for other in others:
        if found := next(_breaks(candidate, other), None) if other.name == candidate.name else clash(candidate, other):
            return found
    return None


def clash(one: Membership, other: Membership) -> Conflict | None:
    """Return the first claim of ``one`` that conflicts with ``other``; None if there is none."""
    found = next(_find_clashes(one, other), None)
    return None if found is None else Conflict(found[0], str(found[1]), other.name, found[2])


def find_overlap(networks: Iterable[str], others: Iterable[str]) -> tuple[str, str] | None:
    """Return the first overlapping pair of a network from each list; None if there is none."""
    return next(((a, b) for a, b in product(networks, others) if network_of(a).overlaps(network_of(b))), None)


def _find_clashes(one: Membership, other: Membership) -> Iterator[tuple[str, object, str]]:
    both, numbering = f"clusters {one.name} and {other.name}", one.numbering
    if one.name == other.name:
        yield "name", one.name, f"both clusters are called {one.name}; cluster names must be unique"
    if one.version != other.version:
        yield (
            "version",
            one.version,
            f"{both} use mesh data format versions {one.version} and {other.version}; upgrade the older one",
        )
    if (bits := numbering.cluster_id_bits) != other.numbering.cluster_id_bits:
        said = f"{both} have {bits} and {other.numbering.cluster_id_bits} cluster ID bits"
        yield "cluster_id_bits", bits, f"{said}; set the same cluster_id_bits on both identity components"
    if (number := numbering.cluster_id) == other.numbering.cluster_id:
        yield "cluster_id", number, f"{both} both have ID {number}; cluster IDs must be unique"
    if one.routing and other.routing and one.routing != other.routing:
        yield "routing", one.routing, f"{both} use routing {one.routing} and {other.routing}; the modes must match"
    if pair := find_overlap(one.pod_networks, other.pod_networks):
        yield "pod_networks", pair[0], f"the pod networks of {both} overlap: {pair[0]} and {pair[1]}"
    if pair := find_overlap(one.pod_networks, other.node_networks):
        yield "pod_networks", pair[0], _describe_overlap(one, pair[0], other, pair[1])
    if pair := find_overlap(one.node_networks, other.pod_networks):
        yield "node_networks", pair[0], _describe_overlap(other, pair[1], one, pair[0])


def _describe_overlap(one: Membership, pods: str, other: Membership, nodes: str) -> str:
    return (
        f"pod network {pods} of cluster {one.name} overlaps node network {nodes} of cluster {other.name}; "
        f"if the nodes need a smaller range, set node_networks of that cluster's mesh component"
    )


def _breaks(now: Membership, before: Membership) -> Iterator[Conflict]:
    name, advice = now.name, "disconnect it first, without a grace period"
    if now.numbering != before.numbering:
        text = f"cluster {name} was connected with ID {before.numbering.cluster_id}; {advice}"
        yield Conflict("cluster_id", str(now.numbering.cluster_id), name, text)
    for text in before.pod_networks:
        former = network_of(text)
        if not any(
            each.overlaps(former) and each.prefixlen <= former.prefixlen for each in map(network_of, now.pod_networks)
        ):
            yield Conflict(
                "pod_networks", text, name, f"cluster {name} was connected with pod network {text}; {advice}"
            )
