"""Drift: differences between a node's kernel state and what its agent programmed."""

from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Message


class ForeignChange(Message, frozen=True):
    """Event: another process changed kernel state that the agent owns, and it was repaired."""

    node: NodeName
    time_ns: int
    """Unix time in ns at which the drift was detected."""
    part: str
    """Affected kernel state: ``ipcache``, ``endpoints``, ``programs``, or a policy, such as
    ``policy of slot 3``.
    """
    found: tuple[str, ...]
    """Up to 20 differences as readable text, each with the actual and the expected state."""
    count: int
    """Total number of differences, including those not listed in ``found``."""
