"""The resolver's inputs, intermediate results and outputs."""

from collections.abc import Callable
from enum import IntEnum
from functools import partial
from typing import NamedTuple, TypeVar

from cilia.contracts.announcements import Condition
from cilia.contracts.gateway_routes import GatewayRoute
from cilia.contracts.gateways import (
    GatewayKey,
    GatewayListener,
    GatewayObjectStatus,
    GatewayOptions,
    GatewayPart,
    GatewayWorkload,
)
from cilia.model.gateway.inputs import GatewaySettings, SecretFacts, ServiceFacts, Serving
from cilia.model.gateway.objects import BackendTlsPolicy, GatewayObject, Ingress, ListenerSet, Reference, ReferenceGrant
from cilia.model.gateway.resolution.conditions import Fault
from cilia.model.gateway.resolution.graph import Graph, Index, Input, Output

G = TypeVar("G", bound=GatewayObject)


class Stage(IntEnum):
    """The stages, in their order."""

    REPORTS = 0
    INDEXES = 1
    GATEWAYS = 2
    TENANCIES = 3
    HOSTS = 4
    FENCES = 5
    ROUTES = 6
    STATUS = 7
    WORKLOADS = 8


class Slot(NamedTuple):
    """What routes need to know about a listener. A new certificate does not change it."""

    part: str
    name: str
    port: int
    hostname: str
    kinds: tuple[str, ...]
    namespaces: str | None
    terminates_tls: bool
    has_row: bool


class Parent(NamedTuple):
    """A Gateway or ListenerSet of Cilia's, as routes see it."""

    gateway: str
    ancestor: Reference
    slots: tuple[Slot, ...] = ()


class CheckedListener(NamedTuple):
    """A listener's status, apart from its routes and replicas."""

    slot: Slot
    conditions: tuple[Condition, ...]
    fault: Fault | None
    """Why it does not serve."""


class Checked(NamedTuple):
    """The status of a Gateway or ListenerSet, apart from its routes, addresses and replicas."""

    gateway: str
    fault: Fault | None
    listeners: tuple[CheckedListener, ...] = ()
    conditions: tuple[Condition, ...] = ()
    listener_sets: int = 0
    warnings: tuple[str, ...] = ()


class HostClaim(NamedTuple):
    """An Ingress's wish for a host. The lowest one wins."""

    since_ns: int
    seniority: tuple[int, str]
    namespace: str
    allowed: tuple[str, ...]


class Tenancy(NamedTuple):
    """The namespace that owns a host, and all that may use it."""

    owner: str
    since_ns: int
    namespaces: frozenset[str]

    def admits(self, namespace: str) -> bool:
        """Return True if a namespace may add rules to the host."""
        return namespace in self.namespaces or "*" in self.namespaces


class TlsClaim(NamedTuple):
    """An Ingress's wish for a TLS host. Without a secret, connections pass through."""

    since_ns: int
    seniority: tuple[int, str]
    namespace: str
    secret: str


class State:
    """Everything that the stages read and write."""

    def __init__(
        self,
        settings: GatewaySettings,
        find_service: Callable[[str], ServiceFacts | None] | None,
        find_secret: Callable[[str], SecretFacts | None] | None,
    ) -> None:
        self.settings = settings
        self.graph = graph = Graph()
        self.objects = Input[GatewayObject](graph)
        self.services = Input[ServiceFacts](graph, find_service)
        self.secrets = Input[SecretFacts](graph, find_secret)
        self.serving = Input[Serving](graph)

        self.refused = Index[GatewayKey, str](graph)
        self.unready = Index[str, Fault | None](graph)
        self.grants = Index[tuple[str, Reference], ReferenceGrant](graph)
        """By their namespace and each of their sources."""
        self.listener_sets = Index[str, ListenerSet](graph)
        """By the key of their Gateway."""
        self.tls_policies = Index[tuple[str, str], BackendTlsPolicy](graph)
        """By Service and port name."""
        self.tls_sections = Index[str, tuple[str, str]](graph)
        """For each Service, the port names that policies give, each with the policy's key."""
        self.aimless_policies = Index[str, str](graph)
        """By namespace, the keys of the BackendTLSPolicies whose targets cannot be read."""
        self.default_ingress_classes = Index[None, str](graph)

        self.parents = Index[str, Parent](graph)
        self.checked = Index[str, Checked](graph)
        self.ingresses = Index[str, tuple[str, Ingress]](graph)
        """Cilia's Ingresses with their gateways."""
        self.host_claims = Index[str, HostClaim](graph, partial(graph.schedule, Stage.TENANCIES))
        """By ``gateway#host``, like the next three."""
        self.tenancies = Index[str, Tenancy](graph, partial(graph.schedule, Stage.FENCES))
        self.tls_claims = Index[str, TlsClaim](graph, partial(graph.schedule, Stage.HOSTS))
        self.owners = Index[str, TlsClaim](graph)
        self.drafts = Index[str, GatewayWorkload](graph, partial(graph.schedule, Stage.WORKLOADS))
        """Workloads without their secrets."""
        self.wanted_secrets = Index[str, str](graph)
        self.attached = Index[str, str](graph)
        """Keys of routes, by the name of a listener's part."""
        self.users = Index[str, Parent](graph)
        """The Gateways that send requests to a Service."""

        self.parts = Output[GatewayKey, GatewayPart](graph)
        self.workloads = Output[str, GatewayWorkload](graph)
        self.statuses = Output[str, GatewayObjectStatus](graph)

    def find(self, kind: type[G], namespace: str, name: str) -> G | None:
        """Return an object, if it exists."""
        found = self.objects.get(f"{kind.kind}/{namespace}/{name}")
        return found if isinstance(found, kind) else None

    def publish(self, gateway: str, name: str, value: GatewayOptions | GatewayListener | GatewayRoute) -> None:
        """Add a part to a gateway's configuration."""
        self.parts.add(GatewayKey(gateway, name), GatewayPart(value))

    def find_refusal(self, gateway: str, name: str) -> str:
        """Return why the replicas do not serve a part, or the empty string."""
        return min(self.refused.get(GatewayKey(gateway, name)), default="")

    def report_unused(self, found: GatewayObject, missing: str) -> None:
        """Warn that an object lacks its class. In Kubernetes, it belongs to another controller."""
        if not found.is_imported:
            self.statuses.add(found.key, GatewayObjectStatus(warnings=(f"it has no effect: Cilia has no {missing}",)))
