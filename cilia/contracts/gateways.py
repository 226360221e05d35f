"""The configuration and status of *gateways*: the Envoy workloads for Gateways and Ingresses.

A gateway's ID is the ``namespace/name`` of its Service, such as ``shop/cilium-gateway-web``.
docs/internals/gateway.md follows a route from its object to Envoy.
"""

from enum import StrEnum
from hashlib import blake2s
from typing import Final

from cilia.contracts.announcements import Condition
from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.gateway_labels import GATEWAY_KEY, GATEWAY_NAME_KEY
from cilia.contracts.gateway_routes import GatewayRoute, Pairs
from cilia.contracts.messages import Message
from cilia.contracts.tables import Readers, Row, Table

CONTROLLER_NAME: Final = "io.cilium/gateway-controller"
GATEWAY_LABEL: Final = GATEWAY_KEY
"""Label of a replica's identity, with the name of the gateway's Service. No user can set it."""
GATEWAY_NAME_LABEL: Final = GATEWAY_NAME_KEY
GATEWAY_ANNOTATION: Final = "cilia.io/gateway"
"""The gateway's ID, on its Service and pods. It counts only on pods in the gateways' namespace."""
PROBE_PORT: Final = 19021
"""A replica serves ``/ready`` and ``/metrics`` on this port, so no listener can use it."""


class ListenerProtocol(StrEnum):
    """Protocol of a listener."""

    HTTP = "HTTP"
    HTTPS = "HTTPS"
    TLS = "TLS"
    TCP = "TCP"
    UDP = "UDP"


class GatewayListener(Row, frozen=True, tag="listener"):
    """A listener. Those of one port and transport have compatible protocols and distinct names."""

    source: str
    """Key of the Gateway, ListenerSet or Ingress that defines it."""
    name: str
    port: int
    protocol: ListenerProtocol
    hostname: str = ""
    certificates: tuple[str, ...] = ()
    """Secrets as ``namespace/name``. A TLS listener without any passes connections through."""
    client_authorities: str = ""
    """PEM certificates that must have signed a client's; empty if clients need none."""
    allows_unverified_clients: bool = False
    is_closed: bool = False
    """The listener is invalid. It serves nothing, but no other listener gets its host names."""


class GatewayOptions(Row, frozen=True, tag="options"):
    """What applies to a whole gateway. A gateway exists while it has this row."""

    source: str
    """Key of its Gateway or Ingress; empty for the shared Ingress gateway."""
    client_certificate: str = ""
    """Secret that the gateway presents to backends."""
    trusted_hops: int = 0
    """Number of proxies in front whose forwarded headers are trusted."""
    expects_proxy_protocol: bool = False


class GatewayKey(Row, frozen=True):
    """Key of one part of a gateway's configuration."""

    gateway: str
    name: str = ""
    """Empty for the options. Routes refer to a listener by this name."""


class GatewayPart(Row, frozen=True):
    """One part of a gateway's configuration. Writer: loadbalancer."""

    value: GatewayOptions | GatewayListener | GatewayRoute


class GatewayWorkload(Row, frozen=True):
    """What must run for a gateway. Writer: loadbalancer. Key: the gateway's ID."""

    source: str
    service: str
    """Manifest of its Service as JSON, without a selector."""
    replicas: int = 2
    secrets: tuple[str, ...] = ()
    """The Secrets that it names and may read, including missing ones."""
    labels: Pairs = ()
    """The Gateway's ``spec.infrastructure.labels``."""
    annotations: Pairs = ()
    is_imported: bool = False
    """Kubernetes runs the replicas, instead of the agents."""


class ListenerStatus(Row, frozen=True):
    """Status of one listener."""

    name: str
    conditions: tuple[Condition, ...]
    supported_kinds: tuple[str, ...] = ()
    attached_routes: int = 0


class ParentStatus(Row, frozen=True):
    """Status of a route for one parent, or of a BackendTLSPolicy for one ancestor."""

    reference: str
    """The parent reference as JSON, as the status must repeat it."""
    conditions: tuple[Condition, ...]


class GatewayObjectStatus(Row, frozen=True):
    """Status of an object that Cilia serves. Writer: loadbalancer. Key: the object's."""

    generation: int = 0
    """The ``metadata.generation`` that the status describes."""
    conditions: tuple[Condition, ...] = ()
    listeners: tuple[ListenerStatus, ...] = ()
    parents: tuple[ParentStatus, ...] = ()
    addresses: tuple[str, ...] = ()
    attached_listener_sets: int = 0
    gateways: tuple[str, ...] = ()
    """IDs of the gateways that the object configures."""
    warnings: tuple[str, ...] = ()
    """Accepted input without effect, such as an annotation."""


class AwaitGateway(Message, frozen=True):
    """``gateway-await``: wait until the node's replicas of a gateway serve a sequence of its shard,
    or until the timeout.
    """

    gateway: str
    sequence: int = 0
    timeout_seconds: float = 0.0


class GatewayReplica(Message, frozen=True):
    """What one replica of a gateway serves."""

    pod: str
    sequence: int = 0
    """Sequence of the gateway's shard that Envoy serves; 0 if it is not serving."""
    obstacle: str = ""
    """Why it is late or not serving, if that is known."""
    refused: dict[str, str] = {}
    """Name of each part that is not served -> the reason."""
    is_draining: bool = False
    envoy_version: str = ""


class GatewayReplicas(Message, frozen=True):
    """Response to ``gateway-await``."""

    replicas: tuple[GatewayReplica, ...] = ()


def gateway_shard(gateway: str) -> str:
    """Return the shard that has a gateway's configuration."""
    return blake2s(gateway.encode(), digest_size=12).hexdigest()


GATEWAYS: Final = Table(
    "gateways", "loadbalancer", GatewayKey, GatewayPart, lambda key: gateway_shard(key.gateway), Readers.ALL_AGENTS
)
"""Listeners and routes, one shard per gateway. An agent subscribes to those of its replicas."""
GATEWAY_WORKLOADS: Final = Table("gatewayworkloads", "loadbalancer", str, GatewayWorkload)
"""The Service, replicas and Secrets of each gateway."""
GATEWAY_STATUS: Final = Table("gatewaystatus", "loadbalancer", str, GatewayObjectStatus)
"""The status of Gateway API objects and Ingresses."""

AGENT_GATEWAY_AWAIT = Call("agent", "gateway-await", AwaitGateway, GatewayReplicas, OBSERVERS)
