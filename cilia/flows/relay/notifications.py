"""Defines the notices in a flow stream that report lost flows, gaps and unavailable nodes."""

from dataclasses import dataclass
from enum import StrEnum

from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import NodeName


class LossCause(StrEnum):
    """The cause of a loss. The value is the text that is displayed after the count."""

    LOST = "events lost"
    LIMITED = "events suppressed by the rate limit of their pod or node"
    SKIPPED = "flows skipped because they arrived too fast"
    OVERWRITTEN = "flows overwritten in the agent's buffer during the query"


@dataclass(frozen=True, slots=True)
class Loss:
    """A number of flows of one node that the stream lacks.

    Except for SKIPPED, the count may include flows that would not have matched the filters.
    """

    node: NodeName
    cause: LossCause
    count: int


class NodeState(StrEnum):
    """State of a node for one query."""

    CONNECTED = "connected"
    UNAVAILABLE = "unavailable"
    GONE = "gone"
    BUSY = "busy"
    """The node's agent has reached its limit of observers."""


@dataclass(frozen=True, slots=True)
class NodeChange:
    """Reports that some nodes have entered a state."""

    state: NodeState
    nodes: tuple[NodeName, ...]


@dataclass(frozen=True, slots=True)
class HistoryLimit:
    """Reports that the requested flows of some nodes are unavailable before a Unix time in ns."""

    since_ns: int
    nodes: tuple[NodeName, ...]
    overwritten: int
    """Number of flows overwritten in these nodes' ring buffers, regardless of the filters."""


@dataclass(frozen=True, slots=True)
class Caveat:
    """A warning that explains why flows of the history may be missing."""

    text: str


@dataclass(frozen=True, slots=True)
class LiveStart:
    """Marks the end of past flows and the start of live flows. Lists the connected nodes, if
    known.
    """

    nodes: tuple[NodeName, ...] = ()


Notification = Loss | NodeChange | HistoryLimit | Caveat | LiveStart
Item = list[Flow] | Notification
