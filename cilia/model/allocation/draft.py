"""Holds the tentative address and port allocations of one change to Services.

The draft is layered over the stored state, so a rejected change leaves that state untouched.
"""

from collections.abc import Callable, Mapping

from cilia.contracts.protocols import protocol_name
from cilia.contracts.service_objects import ServiceSpec
from cilia.model.allocation.candidates import Candidates
from cilia.model.allocation.catalog import Catalog, service_of
from cilia.model.allocation.errors import ValueTaken
from cilia.model.allocation.networks import Networks
from cilia.model.allocation.records import Allocation, Claim
from cilia.runtime.net.spans import Span, int_to_ip


class Draft:
    """The allocations of one change. The catalog is not modified.

    Attributes:
        allocations: The allocations that the change affects; None marks a released allocation.
    """

    def __init__(
        self, catalog: Catalog, networks: Networks, cursors: Mapping[str, int], *, candidates: Candidates | None = None
    ) -> None:
        self.catalog, self.networks, self.candidates = catalog, networks, candidates or Candidates()
        self.pools, self.cursors = dict(catalog.pools), dict(cursors)
        self.allocations: dict[str, Allocation | None] = {}
        self._holders: dict[Claim, tuple[str, ...]] = {}
        self._full: set[Span] = set()

    def allocation(self, name: str) -> Allocation | None:
        """Return a Service's allocation, including the changes in this draft."""
        return self.allocations.get(name, self.catalog.allocations.get(name))

    def holders(self, claim: Claim) -> tuple[str, ...]:
        """Return the Services that hold a claim."""
        return self._holders.get(claim, self.catalog.holders.get(claim, ()))

    def is_vacant(self, number: int) -> bool:
        """Return True if an address belongs to neither a Service nor a node."""
        address = int_to_ip(number)
        return not self.holders(Claim(address)) and not self.networks.node_at(address)

    def release(self, name: str) -> None:
        """Release a Service's allocation and all its claims."""
        if allocation := self.allocation(name):
            for claim in allocation.claims():
                self._holders[claim] = tuple(each for each in self.holders(claim) if each != name)
        self.allocations[name] = None

    def hold(self, name: str, allocation: Allocation) -> None:
        """Assign an allocation and all its claims to a Service."""
        self.allocations[name] = allocation
        for claim in allocation.claims():
            if name not in (holders := self.holders(claim)):
                self._holders[claim] = (*holders, name)

    def claim(self, spec: ServiceSpec, field: str, claim: Claim) -> None:
        """Claim an address or port exclusively for a Service.

        Raises:
            Taken: A Service, possibly the same one, already holds the claim.
        """
        if holders := self.holders(claim):
            where = f"({protocol_name(claim.protocol)}) at {claim.place} " if claim.number else ""
            raise ValueTaken(spec.key, field, claim.number or claim.place, f"{where}is taken by Service {min(holders)}")
        self._holders[claim] = (service_of(spec),)

    def next_free(self, cursor: str, span: Span, is_free: Callable[[int], bool], *, start: int = 0) -> int | None:
        """Return the next free number after the last allocated one, or None if the span is full.

        A released number is therefore not reused until the search wraps around.

        Args:
            start: The offset of the first search. Lower numbers are left for explicit requests.
        """
        size, offset = span.last - span.first + 1, self.cursors.get(cursor, start)
        for step in range(0 if span in self._full else size):
            if is_free(number := span.first + (offset + step) % size):
                self.cursors[cursor] = number - span.first + 1
                return number
        self._full.add(span)
        return None
