"""Agent events: what has changed on a node, as its agent tells it."""

from enum import StrEnum
from typing import Annotated

from msgspec import Meta

from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Message, Natural


class AgentEventKind(StrEnum):
    """Kind of a change."""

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
    """One change."""

    time_ns: Natural
    """Unix time in ns."""
    node: NodeName
    kind: AgentEventKind
    subject: str = ""
    """Pod or service as ``namespace/name``, other node, address, or part of the kernel."""
    number: Natural = 0
    """Id of the endpoint, or revision of the policy."""
    labels: tuple[str, ...] = ()
    detail: str = ""


class AgentEvents(Message, frozen=True):
    """Events of one node, the oldest first: the answer to ``events``, and a message of new ones."""

    node: NodeName
    events: tuple[AgentEvent, ...]
    lost: int = 0
    """Events since the former message that the agent had forgotten before it could send them."""


class RecallEvents(Message, frozen=True):
    """``events``: ask an agent for the events that it remembers; without fields, for all."""

    last: Annotated[int, Meta(ge=0)] = 0
    """Number of the latest that are wanted; 0: all."""
    since_ns: int = 0
