"""Settings of Gateways and Ingresses. Those of the loadbalancer's leader apply."""

from typing import Annotated, Literal

from msgspec import DecodeError, Meta, Struct
from msgspec.json import decode

from cilia.contracts.gateway_routes import Pairs
from cilia.contracts.names import LABEL_IN_WORDS, is_label, is_subdomain
from cilia.model.gateway.inputs import GatewaySettings
from cilia.runtime.errors import BadConfig

_Hops = Annotated[int, Meta(ge=0, le=255)]


class GatewayConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Settings of gateways."""

    replicas: Annotated[int, Meta(ge=1, le=100)] = 2
    """Number of Envoy replicas of a Gateway or Ingress."""
    traffic_policy: Literal["Local", "Cluster"] = "Local"
    """``externalTrafficPolicy`` of their Services. ``Local`` keeps the client's address."""
    trusted_hops: _Hops = 0
    """Number of proxies in front of a Gateway whose forwarded headers are trusted."""
    proxy_protocol: bool = False
    """Require the PROXY protocol on connections to Gateways."""


class IngressConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Settings of Ingresses."""

    mode: Literal["dedicated", "shared"] = "dedicated"
    """Whether an Ingress has its own gateway, unless an annotation decides that."""
    default: bool = False
    """Also serve the Ingresses that name no class."""
    force_https: bool = True
    """Redirect HTTP to HTTPS for hosts with TLS, unless an annotation decides that."""
    default_secret: str = ""
    """``namespace/name`` of the certificate for a ``tls`` entry that names none."""
    trusted_hops: _Hops = 0
    """Number of proxies in front of an Ingress whose forwarded headers are trusted."""
    proxy_protocol: bool = False
    """Require the PROXY protocol on connections to Ingresses."""
    service_namespace: str = "kube-system"
    """Namespace of the shared gateway's Service."""
    service_name: str = "cilium-ingress"
    """Name of the shared gateway's Service."""
    service_type: Literal["LoadBalancer", "NodePort", "ClusterIP"] = "LoadBalancer"
    """Type of the shared gateway's Service."""
    service_class: str = ""
    """``loadBalancerClass`` of the shared gateway's Service, such as ``io.cilium/node``."""
    service_labels: str = "{}"
    """Labels of the shared gateway's Service, as a JSON object."""
    service_annotations: str = "{}"
    """Annotations of the shared gateway's Service, as a JSON object."""

    def __post_init__(self) -> None:
        for field in ("service_namespace", "service_name"):
            if not is_label(value := getattr(self, field)):
                raise BadConfig(f"ingress.{field}", value, reason=f"is not a valid name: {LABEL_IN_WORDS}")
        namespace, _, name = self.default_secret.partition("/")
        if self.default_secret and not (is_label(namespace) and is_subdomain(name)):
            raise BadConfig("ingress.default_secret", self.default_secret, reason="must be namespace/name")
        if self.service_class and self.service_type != "LoadBalancer":
            raise BadConfig("ingress.service_class", self.service_class, reason="needs the service_type LoadBalancer")
        for field in ("service_labels", "service_annotations"):
            _read_pairs(field, getattr(self, field))


def _read_pairs(field: str, text: str) -> Pairs:
    try:
        return tuple(sorted(decode(text, type=dict[str, str]).items()))
    except DecodeError:
        raise BadConfig(f"ingress.{field}", text, reason="must be a JSON object of strings") from None


def resolver_settings(gateway: GatewayConfig, ingress: IngressConfig) -> GatewaySettings:
    """Return the settings in the resolver's form."""
    return GatewaySettings(
        replicas=gateway.replicas,
        trusted_hops=gateway.trusted_hops,
        expects_proxy_protocol=gateway.proxy_protocol,
        traffic_policy=gateway.traffic_policy,
        ingress_mode=ingress.mode,
        is_default_ingress_class=ingress.default,
        forces_https=ingress.force_https,
        default_secret=ingress.default_secret,
        ingress_trusted_hops=ingress.trusted_hops,
        ingress_expects_proxy_protocol=ingress.proxy_protocol,
        shared_namespace=ingress.service_namespace,
        shared_name=ingress.service_name,
        shared_service_type=ingress.service_type,
        shared_service_class=ingress.service_class,
        shared_labels=_read_pairs("service_labels", ingress.service_labels),
        shared_annotations=_read_pairs("service_annotations", ingress.service_annotations),
    )
