"""Collects from the agent's subsystems whether a change of Services is usable on this node."""

from collections.abc import Collection
from functools import cached_property

from cilia.contracts.announcements import ServiceChoice
from cilia.contracts.loadbalancer import ServiceScope
from services.agent.core.balancer.directory import ServiceDirectory


class ChangeCheck:
    """The findings for one ``services-await`` request.

    Attributes:
        obstacles: What the change still waits for on this node.
        announcements: See :class:`cilia.contracts.loadbalancer.ServicesInForce`.
        bgp_stall: Why the last known state of the BGP sessions does not count; empty if it does.
    """

    def __init__(self, scope: ServiceScope, directory: ServiceDirectory) -> None:
        self.scope, self._names, self._views = scope, frozenset(scope.names), directory.views
        self.obstacles: list[str] = []
        self.announcements: dict[str, str] = {}
        self.bgp_stall = ""

    @cached_property
    def addresses(self) -> set[str]:
        """The public addresses that the change concerns. Read it once the Services have arrived."""
        services = (self._views[name].service for name in self._names if name in self._views)
        return {
            address
            for each in services
            for address in each.balancer_ips + each.external_ips + (each.cluster_ips if each.offers_cluster_ips else ())
        }

    def concerns(self, name: str) -> bool:
        """Return True if a Service is in the scope."""
        return name in self._names or f"{name.partition('/')[0]}/" in self._names

    def find_addresses(self, choices: Collection[ServiceChoice]) -> set[str]:
        """Return the addresses that some announcement rules select, of all Services."""
        views = self._views.select_public().items() if choices else ()
        return {
            address
            for name, view in views
            for each in choices
            for address in each.addresses_of(name, view.service) + each.cluster_ips_of(name, view.service)
        }
