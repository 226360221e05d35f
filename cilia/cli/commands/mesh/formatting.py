"""Formats a mesh cluster's ID, networks and routing mode, and changes to them. No I/O."""

from cilia.contracts.mesh import Membership


def claims_of(membership: Membership) -> dict[str, str]:
    """Return the properties that a cluster declares to the mesh, by name."""
    return {
        "id": f"{membership.numbering.cluster_id} of {membership.numbering.cluster_id_bits} bits",
        "pods": ",".join(membership.pod_networks) or "none",
        "nodes": ",".join(membership.node_networks) or "none",
        "routing": membership.routing or "unknown",
        "version": str(membership.version),
    }


def describe_claims(membership: Membership) -> str:
    """Return a cluster's declared properties as one line."""
    return "; ".join(f"{name} {value}" for name, value in claims_of(membership).items())


def describe_difference(before: Membership, after: Membership) -> str:
    """Describe the properties that have changed; return an empty string if none has."""
    previous = claims_of(before)
    changed = [(name, value) for name, value in claims_of(after).items() if value != previous[name]]
    return "; ".join(f"{name} {value} instead of {previous[name]}" for name, value in changed)
