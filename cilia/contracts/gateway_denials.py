"""The calls by which a gateway learns which pods must not use which of its backends.

A request through a gateway is two connections, so the data plane never evaluates the client against
the backend. The gateway therefore enforces the clients' egress policies. A backend is a Service's
port, and is named like ``shop/web:80:tcp``. A listener's port is named like ``443:tcp``.
"""

from typing import Final

from cilia.contracts.calls import AGENTS, OBSERVERS, Call
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Message, NodeMessage
from cilia.contracts.principals import Role

ADMISSION_KIND: Final = "GatewayAdmission"
"""Kind in the key of the derived policy that lets pods connect to a gateway for its backends."""
_ADMISSIONS: Final = "_admissions"
"""No node can have this name."""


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
    named_ports: tuple[str, ...] = ()
    """The listeners for which a rule names the gateway, if the clients can also reach others."""
    elsewhere: tuple[str, ...] = ()
    """The backends that are denied on those other listeners."""
    is_elsewhere_inverted: bool = False


class Denials(Message, frozen=True):
    """Response to ``policy.gateway-denials``, without clients that can reach no listener."""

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
    checks_listeners: bool = False
    """The agent and its replicas know ``named_ports``. Those of release 0.4 do not."""


def backend_name(service: str, port: int, *, is_udp: bool) -> str:
    """Return the name of a Service's port."""
    return f"{service}:{listener_name(port, is_udp=is_udp)}"


def listener_name(port: int, *, is_udp: bool) -> str:
    """Return the name of a gateway's port."""
    return f"{port}:{'udp' if is_udp else 'tcp'}"


def admission_key(gateway: str) -> str:
    """Return the key under which verdicts report a gateway's admissions."""
    return f"{ADMISSION_KIND}/{gateway}"


def is_admission_key(key: str) -> bool:
    """Return True for a key that :func:`admission_key` has made."""
    return key.startswith(f"{ADMISSION_KIND}/")


def backends_keys(keys: Keys) -> str:
    """Return the prefix of the stored backends. ``<gateway>/<node>`` follows it."""
    return f"{keys.progress(Role.POLICY)}/gateway-backends/"


def admissions_record(keys: Keys, gateway: str) -> str:
    """Return the etcd key of a gateway's admissions."""
    return f"{backends_keys(keys)}{gateway}/{_ADMISSIONS}"


def gateway_of_admissions(keys: Keys, key: str) -> str:
    """Return the gateway whose admissions an etcd key has; empty for any other key."""
    gateway, _, name = key.removeprefix(prefix := backends_keys(keys)).rpartition("/")
    return gateway if name == _ADMISSIONS and key.startswith(prefix) else ""


POLICY_GATEWAY_DENIALS = Call("policy", "gateway-denials", FetchDenials, Denials, AGENTS)
AGENT_DENIALS_WAIT = Call("agent", "denials-wait", AwaitDenials, DenialsEnforced, OBSERVERS)
