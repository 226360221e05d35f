"""The uncommitted claims, pools and cursors of a change, layered over the current state."""

from collections.abc import Callable, Mapping

from cilia.contracts.protocols import protocol_name
from cilia.contracts.service_objects import ServiceSpec
from cilia.net.spans import Span, address_at
from services.loadbalancer.allocation.networks import Networks
from services.loadbalancer.errors import Taken
from services.loadbalancer.state.catalog import Catalog, service_of
from services.loadbalancer.state.records import Allocation, Claim


class Draft:
    """Allocations of one change; the catalog stays as it is.

    Attributes:
        allocations: Those that the change has touched; None: it goes.
    """

    def __init__(self, catalog: Catalog, networks: Networks, cursors: Mapping[str, int]) -> None:
        self.catalog, self.networks = catalog, networks
        self.pools, self.cursors = dict(catalog.pools), dict(cursors)
        self.allocations: dict[str, Allocation | None] = {}
        self._holders: dict[Claim, tuple[str, ...]] = {}
        self._full: set[Span] = set()

    def allocation(self, name: str) -> Allocation | None:
        """Return what a service has."""
        return self.allocations.get(name, self.catalog.allocations.get(name))

    def holders(self, claim: Claim) -> tuple[str, ...]:
        """Return the services that hold something."""
        return self._holders.get(claim, self.catalog.holders.get(claim, ()))

    def is_vacant(self, number: int) -> bool:
        """Tell whether an address is neither a service's nor a node's."""
        address = address_at(number)
        return not self.holders(Claim(address)) and not self.networks.topology.node_at(address)

    def release(self, name: str) -> None:
        """Take all from a service."""
        if allocation := self.allocation(name):
            for claim in allocation.claims():
                self._holders[claim] = tuple(each for each in self.holders(claim) if each != name)
        self.allocations[name] = None

    def hold(self, name: str, allocation: Allocation) -> None:
        """Give a service all that an allocation names."""
        self.allocations[name] = allocation
        for claim in allocation.claims():
            if name not in (holders := self.holders(claim)):
                self._holders[claim] = (*holders, name)

    def claim(self, spec: ServiceSpec, field: str, claim: Claim) -> None:
        """Give a service what nobody else may have, nor it twice.

        Raises:
            Taken: Somebody has it; says who.
        """
        if holders := self.holders(claim):
            where = f"({protocol_name(claim.protocol)}) at {claim.place} " if claim.number else ""
            raise Taken(spec.key, field, claim.number or claim.place, f"{where}is taken by Service {min(holders)}")
        self._holders[claim] = (service_of(spec),)

    def next_free(self, cursor: str, span: Span, is_free: Callable[[int], bool], *, start: int = 0) -> int | None:
        """Return the next free number after the one given last, so that what is given back rests
        until the search comes round to it.

        Args:
            start: Offset of the first search; numbers below are left to those who ask for them.
        """
        size, offset = span.last - span.first + 1, self.cursors.get(cursor, start)
        for step in range(0 if span in self._full else size):
            if is_free(number := span.first + (offset + step) % size):
                self.cursors[cursor] = number - span.first + 1
                return number
        self._full.add(span)
        return None
