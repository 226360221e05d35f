"""Defines the loadbalancer's keys in etcd, and the record of its latest change."""

from msgspec import Struct

from cilia.contracts.keys import Keys
from cilia.contracts.principals import Role


class LoadBalancerKeys(Keys):
    """The cluster's etcd keys, extended by the loadbalancer's private keys."""

    def __init__(self, cluster: str) -> None:
        super().__init__(cluster)
        self.head = self.loadbalancer + "head"
        self.precedence = self.loadbalancer + "precedence"
        self.external_networks = f"{self.progress(Role.LOADBALANCER)}/external-networks"
        """The leader's setting, from which all replicas derive the same rows."""
        self.marks = self.loadbalancer + "marks/"

    def mark(self, service: str, tag: str) -> str:
        """Key of a backend's mark."""
        return f"{self.marks}{service}/{tag}"


class LatestChange(Struct, frozen=True):
    """The record of the latest change.

    A change commits only if it replaces the head on which it was planned. Nothing is therefore
    allocated twice, even if a replica's cache is stale.
    """

    accepted_ns: int = 0
    cursors: dict[str, int] = {}
    """For each range, the offset at which the search for a free number continues."""
