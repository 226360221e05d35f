"""Parsed Gateway API objects and Ingresses, whose references are not resolved yet."""

from typing import ClassVar, Final, NamedTuple

from cilia.contracts.gateway_routes import BackendTls, Filters, Match, Pairs, RouteRule
from cilia.contracts.specs import Spec

GROUP: Final = "gateway.networking.k8s.io"
CERTIFICATE_CLAIM: Final = "tls:"
"""Prefix of the claim of a wildcard's or default certificate, which owns no host's requests."""


class GatewayObject(Spec, frozen=True, kw_only=True):
    """An object that the resolver reads."""

    generation: int = 0
    created_seconds: int = 0
    problem: str = ""
    """Why Cilia cannot serve the object. Its other fields may be incomplete."""
    warnings: tuple[str, ...] = ()

    @property
    def seniority(self) -> tuple[int, str]:
        """The lowest value wins a conflict."""
        return self.created_seconds, self.key

    def describe_ineffective(self) -> tuple[str, ...]:
        """Return the warnings, and the reasons why parts of the object are not served."""
        return (*self.warnings, f"it is not served: {self.problem}") if self.problem else self.warnings


class Reference(NamedTuple):
    """A reference to another object, with its defaults filled in."""

    group: str = ""
    kind: str = ""
    namespace: str = ""
    name: str = ""
    section: str = ""
    """The name of a listener, or of a Service's port."""
    port: int = 0

    @property
    def target(self) -> str:
        """``namespace/name``."""
        return f"{self.namespace}/{self.name}"

    @property
    def key(self) -> str:
        """The object's key."""
        return f"{self.kind}/{self.target}"

    def __str__(self) -> str:
        return f"{self.kind}{'' if self.group in ('', GROUP) else '.' + self.group} {self.target}"


class GatewayClass(GatewayObject, frozen=True):
    """A GatewayClass."""

    kind: ClassVar[str] = "GatewayClass"
    controller: str = ""
    parameters: Reference | None = None


class ClassConfig(GatewayObject, frozen=True):
    """A CiliumGatewayClassConfig."""

    kind: ClassVar[str] = "CiliumGatewayClassConfig"
    service: str = "{}"
    """Fields for the ``spec`` of a gateway's Service, as JSON."""
    annotations: Pairs = ()


class Listener(NamedTuple):
    """A listener of a Gateway or ListenerSet."""

    name: str
    port: int
    protocol: str
    hostname: str = ""
    namespaces: str | None = None
    """Selects the namespaces whose routes may attach, as ``kubectl -l`` does; None selects none."""
    kinds: tuple[Reference, ...] = ()
    certificates: tuple[Reference, ...] = ()
    problem: str = ""


class ClientValidation(NamedTuple):
    """How the HTTPS listeners of a port verify clients. Port 0 stands for all other ports."""

    port: int
    authorities: tuple[Reference, ...] = ()
    is_optional: bool = False


class Gateway(GatewayObject, frozen=True):
    """A Gateway."""

    kind: ClassVar[str] = "Gateway"
    class_name: str = ""
    listeners: tuple[Listener, ...] = ()
    addresses: Pairs = ()
    """Type and value."""
    labels: Pairs = ()
    annotations: Pairs = ()
    parameters: Reference | None = None
    listener_namespaces: str | None = None
    client_certificate: Reference | None = None
    validations: tuple[ClientValidation, ...] = ()


class ListenerSet(GatewayObject, frozen=True):
    """A ListenerSet."""

    kind: ClassVar[str] = "ListenerSet"
    parent: Reference = Reference()
    listeners: tuple[Listener, ...] = ()


class Mirror(NamedTuple):
    """A RequestMirror filter."""

    reference: Reference
    per_million: int


class Backend(NamedTuple):
    """A backend of a rule."""

    reference: Reference
    weight: int = 1
    filters: Filters = Filters()
    mirrors: tuple[Mirror, ...] = ()


class Rule(NamedTuple):
    """A rule, and the references that its row still lacks."""

    row: RouteRule
    backends: tuple[Backend, ...] = ()
    mirrors: tuple[Mirror, ...] = ()


class Route(GatewayObject, frozen=True):
    """A route of any kind."""

    parents: tuple[tuple[Reference, str], ...] = ()
    """Each reference, and its JSON for the status."""
    hostnames: tuple[str, ...] = ()
    rules: tuple[Rule, ...] = ()

    def describe_ineffective(self) -> tuple[str, ...]:
        """Add the rules that are not served."""
        problems = (f"a rule is not served: {each.row.problem}" for each in self.rules if each.row.problem)
        return *GatewayObject.describe_ineffective(self), *problems


class HttpRoute(Route, frozen=True):
    """An HTTPRoute."""

    kind: ClassVar[str] = "HTTPRoute"


class GrpcRoute(Route, frozen=True):
    """A GRPCRoute."""

    kind: ClassVar[str] = "GRPCRoute"


class TlsRoute(Route, frozen=True):
    """A TLSRoute."""

    kind: ClassVar[str] = "TLSRoute"


class TcpRoute(Route, frozen=True):
    """A TCPRoute."""

    kind: ClassVar[str] = "TCPRoute"


class UdpRoute(Route, frozen=True):
    """A UDPRoute."""

    kind: ClassVar[str] = "UDPRoute"


class ReferenceGrant(GatewayObject, frozen=True):
    """A ReferenceGrant."""

    kind: ClassVar[str] = "ReferenceGrant"
    sources: tuple[Reference, ...] = ()
    targets: tuple[Reference, ...] = ()


class BackendTlsPolicy(GatewayObject, frozen=True):
    """A BackendTLSPolicy."""

    kind: ClassVar[str] = "BackendTLSPolicy"
    targets: tuple[Reference, ...] = ()
    authorities: tuple[Reference, ...] = ()
    tls: BackendTls = BackendTls("")


class Namespace(GatewayObject, frozen=True):
    """The labels of a Namespace."""

    kind: ClassVar[str] = "Namespace"
    labels: Pairs = ()


class ConfigMap(GatewayObject, frozen=True):
    """The CA certificates in a ConfigMap."""

    kind: ClassVar[str] = "ConfigMap"
    authorities: str = ""


class IngressClass(GatewayObject, frozen=True):
    """An IngressClass."""

    kind: ClassVar[str] = "IngressClass"
    controller: str = ""
    is_default: bool = False


class IngressPath(NamedTuple):
    """A path of an Ingress."""

    host: str
    match: Match
    backend: Reference


class Ingress(GatewayObject, frozen=True):
    """An Ingress."""

    kind: ClassVar[str] = "Ingress"
    class_name: str = ""
    paths: tuple[IngressPath, ...] = ()
    default_backend: Reference | None = None
    certificates: Pairs = ()
    """Host and secret name. Either may be empty."""
    mode: str = ""
    is_passthrough: bool = False
    forces_https: bool | None = None
    timeout_ms: int = 0
    service: Pairs = ()
    """Fields for the ``spec`` of a dedicated Service."""
    node_ports: tuple[int, int] = (0, 0)
    labels: Pairs = ()
    annotations: Pairs = ()
    dedicated_keys: tuple[str, ...] = ()
    """Its annotations that only a dedicated gateway can honour, apart from ``demands``."""
    demands: Pairs = ()
    """Its annotations and labels that choose a load balancer, and so who can reach it."""
    hosts: tuple[str, ...] = ()
    """What it claims, even if its rules are invalid. The empty host is every unnamed one."""
    claims: tuple[tuple[str, int], ...] = ()
    """The Unix time in ns of each claim. The loadbalancer sets it when it stores the Ingress."""
    allowed_namespaces: tuple[str, ...] = ()
    """The namespaces that may share its hosts; ``*`` is all."""

    def claim_times(self) -> dict[str, int]:
        """Return the time of each claim. Without a stored one, it is the Ingress's creation."""
        return dict.fromkeys(self.hosts, self.created_seconds * 10**9) | dict(self.claims)

    def describe_ineffective(self) -> tuple[str, ...]:
        """Add the demands on the shared gateway, which only a cluster can check."""
        keys = (key for key, _ in self.demands if self.mode == "shared")
        unsure = (f"it is served only if the shared gateway's Service has the same {key}" for key in keys)
        return *GatewayObject.describe_ineffective(self), *unsure
