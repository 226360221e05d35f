"""Notices that a relay inserts between flows, so that missing data is always reported."""

from dataclasses import dataclass
from enum import StrEnum

from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import NodeName


class LossCause(StrEnum):
    """Cause of a loss, in words that follow its count."""

    LOST = "events lost"
    LIMITED = "events above the limit of their pod or node"
    SKIPPED = "flows more than can be shown"
    OVERWRITTEN = "flows overwritten while they were read"


@dataclass(frozen=True, slots=True)
class Loss:
    """Flows of a node that are not shown; but for those skipped, wanted or not."""

    node: NodeName
    cause: LossCause
    count: int


class NodeState(StrEnum):
    """State of a node for one query."""

    CONNECTED = "connected"
    UNAVAILABLE = "unavailable"
    GONE = "gone"
    BUSY = "busy"
    """Its agent serves as many observers as it will."""


@dataclass(frozen=True, slots=True)
class NodeNotice:
    """Nodes that are in a state from now on."""

    state: NodeState
    nodes: tuple[NodeName, ...]


@dataclass(frozen=True, slots=True)
class Horizon:
    """Unix time in ns before which flows of some nodes were asked for and are not known."""

    since_ns: int
    nodes: tuple[NodeName, ...]
    overwritten: int
    """Flows that have made room in their rings, wanted or not."""


@dataclass(frozen=True, slots=True)
class Caveat:
    """Reason, in words, why flows of the history may be missing."""

    text: str


@dataclass(frozen=True, slots=True)
class Listening:
    """End of the past: what follows is live, of these nodes as far as they are known."""

    nodes: tuple[NodeName, ...] = ()


Notice = Loss | NodeNotice | Horizon | Caveat | Listening
Item = list[Flow] | Notice
