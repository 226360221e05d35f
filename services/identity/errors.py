"""Errors with which the identity component rejects a request.

::

    Refused                     (cilia.runtime.errors)
    +-- IdentitiesExhausted     every identity in the cluster's range is in use
    +-- AddressOutsideBlocks          an endpoint's address is outside its node's blocks
    +-- BadField                a field of the request is invalid
"""

from collections.abc import Sequence

from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Problem, ProblemCode
from cilia.runtime.errors import Refused


class IdentitiesExhausted(Refused):
    """Every identity in this cluster's range is in use."""

    def __init__(self, numbers: range) -> None:
        text = (
            f"all {len(numbers)} identities ({numbers[0]} to {numbers[-1]}) are in use; "
            "use fewer distinct label sets, or exclude labels from identities (setting 'labels'); "
            "a lower 'cluster_id_bits' gives more identities"
        )
        super().__init__(Problem(ProblemCode.EXHAUSTED, text, field="labels"))


class AddressOutsideBlocks(Refused):
    """A node tried to publish an endpoint with an address outside its blocks."""

    def __init__(self, node: NodeName, address: str, blocks: Sequence[str]) -> None:
        text = f"{address} is outside the address blocks of node {node!r} ({', '.join(blocks) or 'it has none'})"
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="endpoint", value=address))


class BadField(Refused):
    """A field of the request is invalid."""

    def __init__(self, field: str, value: str, reason: str) -> None:
        super().__init__(Problem(ProblemCode.INVALID, reason, field=field, value=value))
