"""What the resolver needs to know besides the objects, and the changes that it returns."""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cilia.contracts.gateway_routes import Pairs
from cilia.contracts.gateways import GatewayKey, GatewayObjectStatus, GatewayPart, GatewayWorkload

CLASS_NAME: Final = "cilium"
INGRESS_CONTROLLER: Final = "cilium.io/ingress-controller"


@dataclass(frozen=True, slots=True)
class GatewaySettings:
    """Settings of all gateways."""

    replicas: int = 2
    trusted_hops: int = 0
    expects_proxy_protocol: bool = False
    traffic_policy: str = "Local"
    """``externalTrafficPolicy`` of the Services. ``Local`` keeps the client's address."""
    ingress_mode: str = "dedicated"
    is_default_ingress_class: bool = False
    forces_https: bool = True
    default_secret: str = ""
    """``namespace/name`` of the certificate for an Ingress's ``tls`` entry that names none."""
    ingress_trusted_hops: int = 0
    ingress_expects_proxy_protocol: bool = False
    shared_namespace: str = "kube-system"
    shared_name: str = "cilium-ingress"
    shared_service_type: str = "LoadBalancer"
    shared_labels: Pairs = ()
    shared_annotations: Pairs = ()
    shared_service_class: str = ""

    @property
    def shared_gateway(self) -> str:
        """The ID of the gateway of shared Ingresses."""
        return f"{self.shared_namespace}/{self.shared_name}"


class PortFacts(NamedTuple):
    """A port of a Service."""

    port: int
    name: str = ""
    protocol: str = "TCP"
    app_protocol: str = ""


class ServiceFacts(NamedTuple):
    """A backend's Service, or a gateway's own."""

    ports: tuple[PortFacts, ...] = ()
    addresses: tuple[str, ...] = ()
    """Where clients reach it: its LoadBalancer addresses, or for other types its ClusterIPs."""
    problem: str = ""
    """Why it lacks an address, if that is known."""
    public_address: str = ""
    """A LoadBalancer address that Cilia has assigned, and that is outside the private ranges."""


class SecretFacts(NamedTuple):
    """A secret that exists."""

    problem: str = ""
    """Why it is not a usable certificate with its key."""


class Serving(NamedTuple):
    """What the replicas of a gateway report."""

    is_programmed: bool = False
    obstacle: str = ""
    refused: Pairs = ()
    """The name of each part that is not served, with the reason."""


@dataclass(slots=True)
class Changes:
    """The rows that have changed. None deletes a row."""

    parts: dict[GatewayKey, GatewayPart | None] = field(default_factory=dict)
    workloads: dict[str, GatewayWorkload | None] = field(default_factory=dict)
    statuses: dict[str, GatewayObjectStatus | None] = field(default_factory=dict)
