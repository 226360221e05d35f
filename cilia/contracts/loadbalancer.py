"""Calls about services: of the loadbalancer, and of agents.

``loadbalancer.wait`` and ``loadbalancer.history`` take and give what the policy service's do
(:mod:`~.realisation`, :mod:`~.history`).
"""

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.messages import AuthoredMessage, Count, Message, Natural, NodeMessage
from cilia.contracts.origins import Fence
from cilia.contracts.policies import PolicyChange
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.services import BackendKey, BackendState


class ApplyServices(AuthoredMessage, frozen=True):
    """``loadbalancer.apply``: store the services, slices and pools of ``text``, all or none."""

    text: str
    """YAML or JSON, one or many documents."""
    source: str = ""
    """Origin of the text, for messages."""
    namespace: str = "default"
    author: str = ""
    message: str = ""
    dry_run: bool = False
    fence: Fence | None = None
    """Fence of Kubernetes' watcher; people have none."""


class DeleteServices(AuthoredMessage, frozen=True):
    """``loadbalancer.delete``: remove objects by ``<kind>/<namespace>/<name>``, all or none."""

    keys: tuple[str, ...]
    author: str = ""
    message: str = ""
    dry_run: bool = False
    fence: Fence | None = None
    """Fence of Kubernetes' watcher; people have none."""


class MarkBackend(AuthoredMessage, frozen=True):
    """``loadbalancer.mark``: set a backend's state or weight, for as long as it is one."""

    service: str
    """``namespace/name``."""
    backend: str
    """Its address, or the name of its pod; of a remote cluster's, ``<cluster>/<pod>``."""
    state: BackendState | None = None
    """None: as it is; active takes a mark back."""
    weight: int | None = None
    author: str = ""


class MapForecast(Message, frozen=True):
    """Entries that one map of a node needs at most, after a change."""

    map: str
    entries: int
    capacity: int


class ServicesChanged(Message, frozen=True):
    """Answer to ``loadbalancer.apply``, ``delete`` and ``mark``."""

    revision: Revision
    changes: tuple[PolicyChange, ...]
    forecast: tuple[MapForecast, ...] = ()
    warnings: tuple[str, ...] = ()
    """Things that were accepted and may not be meant, such as a selector of no pod."""


class GetObjects(Message, frozen=True):
    """``loadbalancer.get``: give a service with its slices, or all pools."""

    service: str = ""
    """``namespace/name``; empty: the pools."""


class ObjectsGot(Message, frozen=True):
    """Answer to ``loadbalancer.get``."""

    objects: tuple[ServiceObject, ...]
    used: dict[str, int] = {}
    """Name of a pool -> its addresses that services have."""


class ReportHealth(NodeMessage, frozen=True):
    """``loadbalancer.health``: a checker finds backends otherwise than the table has them."""

    node: NodeName
    failing: tuple[BackendKey, ...] = ()
    passing: tuple[BackendKey, ...] = ()


class AwaitServices(Message, frozen=True):
    """``services-await`` of an agent: answer once both tables are in force, or the time is up."""

    services: dict[str, Revision] = {}
    """Shard of the table -> sequence."""
    backends: dict[str, Revision] = {}
    timeout_seconds: float = 1.0


class ServicesInForce(Message, frozen=True):
    """Answer to ``services-await``."""

    complete: bool
    realised_ns: Natural = 0
    """Unix time in ns at which the node last changed its maps of services."""
    endpoints: Count = 0


class TraceService(Message, frozen=True):
    """``services-trace`` of an agent: tell what a new flow would meet on this node."""

    source: str
    address: str
    port: int
    protocol: int = 6
    source_port: int = 0
    """0: not known."""
    is_external: bool = False
    """It comes by an uplink, and not from a pod or the node."""


class TracedBackend(Message, frozen=True):
    """Backend of a frontend, and its prospects."""

    address: str
    port: int
    state: BackendState
    weight: int
    node: str
    pod: str
    chance: float
    """Probability that the flow goes there."""
    why_not: str = ""
    """Reason why it gets no new flow here."""
    flows: int | None = None
    """Live flows of this node, where they are counted."""
    cluster: str = ""
    """Remote cluster that shares it; empty: it is ours."""


class ServiceTraced(Message, frozen=True):
    """Answer to ``services-trace``; without a frontend the problem is ``not_found``."""

    service: str
    frontend: str
    """Its kind, such as ``NodePort``."""
    backends: tuple[TracedBackend, ...]
    why: str
    """One sentence: how the backend is chosen, or why there is none."""
