"""List and watch in plain JSON, for clients in any language (docs/reference/integration.md).

One call does both. A request without a cursor starts a list, and each reply has the cursor of the
next request. The component keeps no state for a client between requests.
"""

from typing import Annotated, Any, Generic, TypeVar

from msgspec import Meta

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.ids import EndpointId, NodeName
from cilia.contracts.inspection import Condition
from cilia.contracts.messages import Message
from cilia.contracts.services import ServiceType


class Watch(Message, frozen=True, kw_only=True):
    """Request for the next page of a list, or for the changes that follow it."""

    cursor: Annotated[str, Meta(max_length=4096)] = ""
    """The ``cursor`` of the previous reply. Without it, a new list starts."""
    namespace: str = ""
    """Only objects in this namespace."""
    name: str = ""
    """Only objects with exactly this name."""
    node: str = ""
    """Only pods on this node."""
    labels: Annotated[str, Meta(max_length=512)] = ""
    """Only objects that match this selector, such as ``app=web,tier!=db``."""
    limit: Annotated[int, Meta(ge=1, le=5000)] = 500
    """Maximum number of objects in the reply, from 1 to 5,000."""
    wait_seconds: Annotated[float, Meta(ge=0, le=60)] = 5.0
    """How long to wait for a change if the client is up to date; at most 60."""


class Item(Message, frozen=True):
    """An object that can be listed and watched."""

    key: str
    """Identifies the object among those of its call."""


T = TypeVar("T", bound=Item)


class Update(Message, Generic[T], frozen=True):
    """A page of a list, or changes. Apply ``reset``, ``deleted`` and ``items`` in this order."""

    reset: str
    """If not empty, discard all objects, because a new list starts here. The text says why."""
    deleted: tuple[str, ...]
    """Keys of objects that were deleted or have left the filter. Ignore unknown keys."""
    items: tuple[T, ...]
    """New and changed objects, in their latest state. An unchanged object may be repeated."""
    more: bool
    """Further pages follow. If false, the client's copy is exactly the state at ``revision``."""
    revision: int
    """The etcd revision of this reply; 0 for policy conditions, which are not stored."""
    cursor: str
    """Opaque position for the next request, which must have the same filters."""

    def apply_to(self, objects: dict[str, T]) -> None:
        """Update a client's copy of the objects, which is indexed by key."""
        if self.reset:
            objects.clear()
        for key in self.deleted:
            objects.pop(key, None)
        objects.update((item.key, item) for item in self.items)


class PodItem(Item, frozen=True):
    """A pod or container of this cluster. Its key is ``<node>/<id>``."""

    namespace: str
    name: str
    node: NodeName
    id: EndpointId
    """Endpoint ID on its node."""
    identity: int
    labels: tuple[str, ...]
    """The labels of its identity, such as ``k8s:app=web``."""
    ipv4: str
    ipv6: str
    owner: str
    """Its workload, such as ``Deployment/web``; empty if unknown."""


class NodeItem(Item, frozen=True):
    """A node of this cluster. Its key is its name."""

    name: str
    labels: tuple[str, ...]
    """The labels that its agent registered, such as ``zone=a``."""
    ipv4: str
    ipv6: str
    pod_cidrs: tuple[str, ...]
    conditions: tuple[str, ...]
    """Any of ``stale`` (no heartbeats), ``draining``, ``cordoned`` and ``absent`` (etcd was
    rebuilt without it). A healthy node has none.
    """


class IdentityItem(Item, frozen=True):
    """An allocated security identity, also of a remote cluster. Its key is its number as text."""

    identity: int
    labels: tuple[str, ...]


class ObjectItem(Item, frozen=True):
    """An object that a user wrote. Its key is ``<kind>/<namespace>/<name>``."""

    kind: str
    namespace: str
    """Empty for a clusterwide object."""
    name: str


class PolicyItem(ObjectItem, frozen=True):
    """A stored policy. Its key is ``<kind>/<namespace>/<name>``."""

    document: dict[str, Any]
    """The object as it was accepted; empty if it is unreadable."""
    author: str
    owner: str
    """The owner that syncs it; empty if it was applied directly."""


class PolicyConditionsItem(ObjectItem, frozen=True):
    """The state of a policy, under the policy's key."""

    conditions: tuple[Condition, ...]
    """Why it is not fully enforced. An enforced policy has no conditions."""
    selects: int | None
    """Number of pods that it selects; null for kinds that select no pods."""
    stragglers: tuple[str, ...]
    """The first few nodes that have not applied it yet."""


class PortItem(Message, frozen=True):
    """A port of a Service."""

    name: str
    protocol: str
    """``TCP`` or ``UDP``."""
    port: int
    target_port: int | str
    node_port: int
    """0 if it has none."""


class ServiceItem(Item, frozen=True):
    """A Service. Its key is ``<namespace>/<name>``."""

    namespace: str
    name: str
    type: ServiceType
    ports: tuple[PortItem, ...]
    cluster_ips: tuple[str, ...]
    external_ips: tuple[str, ...]
    balancer_ips: tuple[str, ...]
    """Its LoadBalancer addresses."""
    conditions: tuple[str, ...]
    """Any of ``pending`` and ``no backends``. A backend that is not ready counts as a backend."""
    pending: str
    """Why it has no LoadBalancer address yet."""


class StatusCondition(Message, frozen=True):
    """A status condition, as in Kubernetes."""

    type: str
    status: bool
    reason: str
    message: str
    is_problem: bool
    """``cilia status`` warns about it."""


class ObjectConditionsItem(ObjectItem, frozen=True):
    """The state of a pool, an L2 or redirect policy, or a BGP object, under the object's key."""

    conditions: tuple[StatusCondition, ...]


WATCH_PODS = Call("identity", "watch-pods", Watch, Update[PodItem], OBSERVERS)
"""List and watch pods."""
WATCH_IDENTITIES = Call("identity", "watch-identities", Watch, Update[IdentityItem], OBSERVERS)
"""List and watch security identities."""
WATCH_NODES = Call("ipam", "watch-nodes", Watch, Update[NodeItem], OBSERVERS)
"""List and watch nodes with their conditions."""
WATCH_POLICIES = Call("policy", "watch-policies", Watch, Update[PolicyItem], OBSERVERS)
"""List and watch policies."""
WATCH_POLICY_CONDITIONS = Call("policy", "watch-conditions", Watch, Update[PolicyConditionsItem], OBSERVERS)
"""List and watch whether each policy is enforced."""
WATCH_SERVICES = Call("loadbalancer", "watch-services", Watch, Update[ServiceItem], OBSERVERS)
"""List and watch Services with their conditions."""
WATCH_OBJECT_CONDITIONS = Call("loadbalancer", "watch-conditions", Watch, Update[ObjectConditionsItem], OBSERVERS)
"""List and watch the conditions of pools, L2 and redirect policies, and BGP objects."""
