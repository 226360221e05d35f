"""API requests and responses about Services, for the loadbalancer component and the agents.

``loadbalancer.wait`` and ``loadbalancer.history`` use the same messages as the corresponding calls
of the policy component (:mod:`~.realisation`, :mod:`~.history`).
"""

from enum import StrEnum

from cilia.contracts.announcements import Condition
from cilia.contracts.calls import ADMINS, AGENTS, KUBERNETES, OBSERVERS, Call
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.messages import AuthoredMessage, Count, Empty, Message, Natural, NodeMessage
from cilia.contracts.origins import Fence
from cilia.contracts.policies import PolicyChange
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.services import BackendKey, BackendState
from cilia.contracts.sharing import Sharing
from cilia.contracts.tables import PolicyObject


class ApplyServices(AuthoredMessage, frozen=True):
    """``loadbalancer.apply``: store the load-balancing objects in ``text``, atomically."""

    text: str
    """YAML or JSON, one or many documents."""
    source: str = ""
    """Where the text came from, for use in messages."""
    namespace: str = "default"
    author: str = ""
    message: str = ""
    dry_run: bool = False
    fence: Fence | None = None
    """Set only by the Kubernetes watcher, never by users."""


class DeleteServices(AuthoredMessage, frozen=True):
    """``loadbalancer.delete``: delete objects by ``<kind>/<namespace>/<name>``, atomically."""

    keys: tuple[str, ...]
    author: str = ""
    message: str = ""
    dry_run: bool = False
    fence: Fence | None = None
    """Set only by the Kubernetes watcher, never by users."""


class MarkBackend(AuthoredMessage, frozen=True):
    """``loadbalancer.mark``: override a backend's state or weight until the backend is removed."""

    service: str
    """The Service, as ``namespace/name``."""
    backend: str
    """The backend's address or pod name; ``<cluster>/<pod>`` for a remote backend."""
    state: BackendState | None = None
    """None leaves the state unchanged; ``active`` removes the override."""
    weight: int | None = None
    author: str = ""


class MapForecast(Message, frozen=True):
    """Maximum number of entries that one map of a node needs after a change."""

    map: str
    entries: int
    capacity: int


class ServicesChanged(Message, frozen=True):
    """Response to ``loadbalancer.apply``, ``delete`` and ``mark``."""

    revision: Revision
    changes: tuple[PolicyChange, ...]
    forecast: tuple[MapForecast, ...] = ()
    warnings: tuple[str, ...] = ()
    """Accepted input that may be a mistake, such as a selector that matches no pod."""


class GetObjects(Message, frozen=True):
    """``loadbalancer.get``: return a service with its slices, all pools, or objects by kind."""

    service: str = ""
    """The Service, as ``namespace/name``; empty to get the pools."""
    kinds: tuple[str, ...] = ()
    """If not empty, return one page of the objects of these kinds instead, sorted by key."""
    after: str = ""
    """Key of the last object of the previous page."""
    sharing: bool = False
    """Return summaries of backends instead: for ``service``, or for one page of all Services."""


class ObjectsGot(Message, frozen=True):
    """Response to ``loadbalancer.get``."""

    objects: tuple[ServiceObject, ...]
    used: dict[str, int] = {}
    """Pool name -> number of its addresses that are allocated to services."""
    has_more: bool | None = None
    """Whether another page follows; None if the response is not a page."""
    conditions: dict[str, tuple[Condition, ...]] = {}
    """With the pools: object key -> conditions, of all objects that have any."""
    sharing: dict[str, Sharing] | None = None
    """Summaries of backends, by the Service's ``namespace/name``; None if they were not requested.
    """
    documents: dict[str, PolicyObject] = {}
    """The page's objects whose kinds have an edition (:mod:`.kinds`), by key."""


class ReportHealth(NodeMessage, frozen=True):
    """``loadbalancer.health``: report backends whose checked health differs from the table."""

    node: NodeName
    failing: tuple[BackendKey, ...] = ()
    passing: tuple[BackendKey, ...] = ()


class ServiceScope(Message, frozen=True):
    """The part of a node's Services that a change concerns."""

    names: tuple[str, ...] = ()
    """Services as ``namespace/name``. ``namespace/`` means all of a namespace."""
    l2_policies: tuple[str, ...] = ()
    changes_bgp: bool = False
    needs_bgp: bool = False
    """A BGP object was stored rather than deleted, so its routes must be announced."""
    pod_pools: tuple[str, ...] = ()
    announcements: Revision = Revision(0)
    """Sequence that the table ``announcements`` must reach."""


class AwaitServices(Message, frozen=True):
    """``services-await``: wait until an agent has programmed the given sequences of the services
    and backends tables, or until the timeout.
    """

    services: dict[str, Revision] = {}
    """Shard -> sequence to wait for."""
    backends: dict[str, Revision] = {}
    timeout_seconds: float = 1.0
    scope: ServiceScope | None = None
    """If set, wait only for this part, but also for its DNS names and announcements."""


class ServicesInForce(Message, frozen=True):
    """Response to ``services-await``."""

    complete: bool
    realised_ns: Natural = 0
    """Unix time in ns at which the node last changed its service maps."""
    endpoints: Count = 0
    obstacle: str = ""
    """Why it is not complete, if that is known."""
    announcements: dict[str, str] = {}
    """Each address that the node may announce -> why it does not, or an empty string."""


class TraceService(Message, frozen=True):
    """``services-trace``: report how an agent's node would load-balance a new flow."""

    source: str
    address: str
    port: int
    protocol: int = 6
    source_port: int = 0
    """The client's port; 0 if it is unknown."""
    is_external: bool = False
    """The flow arrives on an uplink, not from a pod or the node itself."""
    wants_path: bool = False
    """Another node has the address. If no frontend matches, return ``path`` instead of failing."""


class NodePath(StrEnum):
    """How a pod's connection arrives at a host port of another node."""

    ROUTED = "routed"
    """With the pod's address."""
    MASQUERADED = "masqueraded"
    """With the address of the pod's node, which counts as ``world``."""
    REFUSED = "refused"
    """With the pod's address, which the other node accepts only in the tunnel."""


class TracedBackend(Message, frozen=True):
    """A backend of the traced frontend, and its chance of being selected."""

    address: str
    port: int
    state: BackendState
    weight: int
    node: str
    pod: str
    chance: float
    """Probability that the flow goes to this backend."""
    why_not: str = ""
    """Why the backend gets no new flows on this node."""
    flows: int | None = None
    """Number of this node's live flows to the backend; None if they are not counted."""
    cluster: str = ""
    """Remote cluster that shares the backend; empty for a local backend."""


class ServiceTraced(Message, frozen=True):
    """Response to ``services-trace``. The call fails with ``not_found`` if no frontend matches."""

    service: str
    frontend: str
    """Type of the frontend, such as ``NodePort``."""
    backends: tuple[TracedBackend, ...]
    why: str
    """One sentence: how the backend is chosen, or why there is none."""
    path: NodePath | None = None
    """Set instead of a frontend, in response to ``wants_path``."""


LOADBALANCER_APPLY = Call("loadbalancer", "apply", ApplyServices, ServicesChanged, ADMINS | KUBERNETES)
LOADBALANCER_DELETE = Call("loadbalancer", "delete", DeleteServices, ServicesChanged, ADMINS | KUBERNETES)
LOADBALANCER_MARK = Call("loadbalancer", "mark", MarkBackend, ServicesChanged, ADMINS)
LOADBALANCER_GET = Call("loadbalancer", "get", GetObjects, ObjectsGot, OBSERVERS)
LOADBALANCER_HEALTH = Call("loadbalancer", "health", ReportHealth, Empty, AGENTS)
AGENT_SERVICES_AWAIT = Call("agent", "services-await", AwaitServices, ServicesInForce)
AGENT_SERVICES_TRACE = Call("agent", "services-trace", TraceService, ServiceTraced, OBSERVERS)
