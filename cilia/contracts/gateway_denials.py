"""The calls by which a gateway learns which pods must not use which of its backends.

A request through a gateway is two connections, so the data plane never evaluates the client against
the backend. The gateway therefore enforces the clients' *explicit denials*: Admin Deny rules and
``egressDeny``. A backend is a Service's port, and is named like ``shop/web:80:tcp``.
"""

from cilia.contracts.calls import AGENTS, OBSERVERS, Call
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Message, NodeMessage
from cilia.contracts.principals import Role


class FetchDenials(NodeMessage, frozen=True):
    """``policy.gateway-denials``: get the denials for the backends of a node's gateway."""

    node: NodeName
    gateway: str
    backends: tuple[str, ...]
    """Sorted. The policy component stores them, and notifies the node if their denials change."""
    at_least: Revision = Revision(0)
    known: str = ""
    """The digest of the groups that the agent has."""


class DenialGroup(Message, frozen=True):
    """Clients that are denied the same backends."""

    identities: tuple[Identity, ...]
    backends: tuple[str, ...]
    is_inverted: bool = False
    """``backends`` lists the only ones that are not denied."""


class Denials(Message, frozen=True):
    """Response to ``policy.gateway-denials``, without clients that are denied all listeners."""

    revision: Revision
    digest: str
    groups: tuple[DenialGroup, ...] | None = None
    """None if the request had their digest."""


class AwaitDenials(Message, frozen=True):
    """``denials-wait``: respond once the node's gateways enforce the denials of a revision."""

    revision: Revision
    timeout_seconds: float = 1.0


class DenialsEnforced(Message, frozen=True):
    """Response to ``denials-wait``."""

    obstacle: str = ""
    """Why a gateway does not enforce them yet; empty if all do."""


def backend_name(service: str, port: int, *, is_udp: bool) -> str:
    """Return the name of a Service's port."""
    return f"{service}:{port}:{'udp' if is_udp else 'tcp'}"


def backends_keys(keys: Keys) -> str:
    """Return the prefix of the stored backends. ``<gateway>/<node>`` follows it."""
    return f"{keys.progress(Role.POLICY)}/gateway-backends/"


POLICY_GATEWAY_DENIALS = Call("policy", "gateway-denials", FetchDenials, Denials, AGENTS)
AGENT_DENIALS_WAIT = Call("agent", "denials-wait", AwaitDenials, DenialsEnforced, OBSERVERS)
