"""Agent events: the changes on a node that its agent reports."""

from enum import StrEnum
from typing import Annotated

from msgspec import Meta

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Message, Natural


class AgentEventKind(StrEnum):
    """Type of an agent event."""

    STARTED = "started"
    ENDPOINT_CREATED = "endpoint-created"
    ENDPOINT_RELABELLED = "endpoint-relabelled"
    ENDPOINT_DELETED = "endpoint-deleted"
    POLICY_REALISED = "policy-realised"
    NODE_REACHABLE = "node-reachable"
    NODE_UNREACHABLE = "node-unreachable"
    DRIFT = "drift"
    BACKEND_FAILING = "backend-failing"
    BACKEND_PASSING = "backend-passing"
    PORT_TAKEN = "port-taken"
    ADDRESS_GAINED = "address-gained"
    ADDRESS_LOST = "address-lost"


class AgentEvent(Message, frozen=True, omit_defaults=True):
    """One change on a node."""

    time_ns: Natural
    """Unix time in ns."""
    node: NodeName
    kind: AgentEventKind
    subject: str = ""
    """What changed: a pod or service (``namespace/name``), a node, an address or kernel state."""
    number: Natural = 0
    """Endpoint ID or policy revision."""
    labels: tuple[str, ...] = ()
    detail: str = ""
    previous_revision: Natural = 0
    """The event covers the policy revisions after this one; 0 means only revision ``number``."""
    identities: tuple[int, ...] = ()
    """Identities whose policy was realised; empty if there are too many."""


class AgentEvents(Message, frozen=True):
    """Events of one node, oldest first. Used in the response to ``events`` and for new events."""

    node: NodeName
    events: tuple[AgentEvent, ...]
    lost: int = 0
    """Number of events since the previous message that the agent discarded before sending them."""


class RecallEvents(Message, frozen=True):
    """``events``: request the events that an agent has in memory; by default, all of them."""

    last: Annotated[int, Meta(ge=0)] = 0
    """Return only this many of the latest events; 0 means all."""
    since_ns: int = 0


AGENT_EVENTS = Call("agent", "events", RecallEvents, AgentEvents, OBSERVERS)
