"""Formats a cluster's mesh claims, and changes to them, for display. No I/O."""

from cilia.contracts.mesh import Membership


def claims_of(membership: Membership) -> dict[str, str]:
    """Return the name of each claim -> its value."""
    return {
        "id": f"{membership.numbering.cluster_id} of {membership.numbering.cluster_id_bits} bits",
        "pods": ",".join(membership.pod_networks) or "none",
        "nodes": ",".join(membership.node_networks) or "none",
        "routing": membership.routing or "unknown",
        "version": str(membership.version),
    }


def describe_claims(membership: Membership) -> str:
    """Return all claims as a line."""
    return "; ".join(f"{name} {value}" for name, value in claims_of(membership).items())


def describe_difference(before: Membership, after: Membership) -> str:
    """Return the claims that have changed; empty: none has."""
    former = claims_of(before)
    changed = [(name, value) for name, value in claims_of(after).items() if value != former[name]]
    return "; ".join(f"{name} {value} instead of {former[name]}" for name, value in changed)
