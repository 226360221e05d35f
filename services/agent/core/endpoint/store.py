"""In-memory store of local pods, indexed by ID, key, name and identity.

A pod's state file (:mod:`~.records`) is written before the kernel is changed and removed after the
cleanup, so that a restarted agent knows every link that may exist. Only the endpoint subsystem
writes the store.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct

from cilia.contracts.agent import EndpointReference, HostPort
from cilia.contracts.ids import EndpointId, Identity
from cilia.contracts.labels import split_workload
from cilia.contracts.networks import NetworkMembership
from cilia.contracts.pod_names import select_dns_names
from cilia.runtime.concurrency.notify import Signal
from services.agent.base.address import ip_to_int
from services.agent.base.errors import NameTaken, NoEndpointId, UnknownEndpoint
from services.agent.core.node.pool import Addresses

LAST_ID: Final = 65_535
UNALLOCATED: Final = Identity(0)


class Pod(Struct, frozen=True, kw_only=True):
    """A local endpoint, as it is kept on disk."""

    id: EndpointId
    namespace: str
    name: str
    netns: str
    interface: str
    host_interface: str
    mac: str
    ipv4: str
    gateway: str
    labels: tuple[str, ...]
    """Security labels, sorted."""
    named_ports: tuple[tuple[str, str, int], ...] = ()
    identity: Identity = UNALLOCATED
    ifindex: int = 0
    """Index of the host's end of the link; 0 until the link exists."""
    disconnecting: bool = False
    audit: bool = False
    """Whether traffic that policy would drop is allowed and reported instead."""
    ipv6: str = ""
    """IPv6 address; this or ``ipv4`` is empty where the pod has none of that family."""
    gateway_ipv6: str = ""
    netns_cookie: int = 0
    """Cookie of the pod's network namespace; 0 if unknown."""
    boot: str = ""
    """Boot ID of the machine when the namespace was created; empty if unknown."""
    attachment: str = ""
    """The runtime's attachment, ``network/container/interface``; empty if there is none."""
    ingress_rate: int = 0
    egress_rate: int = 0
    """Ingress and egress rate limits in bits per second; 0 means no limit."""
    uid: str = ""
    """UID of the Kubernetes pod; empty for other endpoints."""
    host_ports: tuple[HostPort, ...] = ()
    aliases: tuple[str, ...] = ()
    owner: str = ""
    """``Kind/name`` of the pod's workload; empty if the runtime did not report it."""
    is_blocked: bool = False
    """All its packets are dropped, because its Pod's current labels cannot become an identity."""
    membership: NetworkMembership | None = None
    """The container's Docker networks."""
    is_unready: bool = False
    """The pod is a gateway's replica that must get no new connections."""
    ignored_labels: tuple[str, ...] = ()
    """Those of ``labels`` that are not part of the identity."""
    identity_labels: tuple[str, ...] = ()
    """The labels of the identity, which a rebuilt etcd needs before it has the policies."""
    is_router: bool = False
    """The pod may send with addresses from outside the cluster."""
    probe_ports: tuple[int, ...] | None = None
    """TCP ports of the kubelet's probes and hooks; None until Kubernetes has reported them."""

    @property
    def dns_names(self) -> tuple[str, ...]:
        """The pod's name and its aliases. The default alias is its label ``app``."""
        return select_dns_names((self.name, *(self.aliases or [split_workload(self.labels)[0].get("app", "")])))

    @property
    def addresses(self) -> Addresses:
        """The pod's address of each family."""
        return Addresses(self.ipv4, self.ipv6)

    @property
    def gateways(self) -> tuple[tuple[str, str], ...]:
        """The pair (address, gateway) for each of the pod's address families."""
        both = (self.ipv4, self.gateway), (self.ipv6, self.gateway_ipv6)
        return tuple((address, gateway) for address, gateway in both if address)

    @property
    def address_ints(self) -> tuple[int, ...]:
        """The pod's addresses as 128-bit integers, the form used for BPF maps."""
        return tuple(ip_to_int(address) for address in self.addresses if address)

    @property
    def segment(self) -> str:
        """The Docker network of the pod's link; empty if there is none."""
        return self.membership.attached if self.membership else ""

    @property
    def full_name(self) -> str:
        """``namespace/name``."""
        return f"{self.namespace}/{self.name}"

    @property
    def key(self) -> str:
        """Key that no other pod has: the attachment, or else the full name."""
        return self.attachment or self.full_name


class Endpoints:
    """All pods of this node, in memory.

    Args:
        last_id: New IDs are allocated after this one. Defaults to the highest in ``pods``.
    """

    def __init__(self, pods: Iterable[Pod] = (), last_id: int = 0) -> None:
        self._pods: dict[EndpointId, Pod] = {pod.id: pod for pod in pods}
        self._ids = {pod.key: pod.id for pod in self._pods.values()}
        self._last_id = last_id or max(self._pods, default=0)
        self._reserved: set[EndpointId] = set()
        self.changing = Signal[Pod | None, Pod]()
        """Emitted by :meth:`put` with the pod's previous and new state."""

    def __len__(self) -> int:
        return len(self._pods)

    def __iter__(self) -> Iterator[Pod]:
        return iter(sorted(self._pods.values(), key=lambda pod: pod.id))

    def get(self, endpoint: EndpointId) -> Pod | None:
        """Return the pod with this id."""
        return self._pods.get(endpoint)

    def by_key(self, key: str) -> Pod | None:
        """Return the pod with this key."""
        number = self._ids.get(key)
        return None if number is None else self._pods[number]

    def by_name(self, full_name: str) -> Pod | None:
        """Return the pod with this name, preferring an endpoint that is not disconnecting."""
        found = [pod for pod in self if pod.full_name == full_name]
        return max(found, key=lambda pod: (not pod.disconnecting, not pod.attachment, pod.id), default=None)

    def find(self, reference: EndpointReference) -> Pod:
        """Look up a pod by ID, attachment or name.

        Raises:
            UnknownEndpoint: No pod matches.
        """
        if reference.id:
            pod, field, value = self.get(reference.id), "id", str(reference.id)
        elif reference.attachment:
            pod, field, value = self.by_key(reference.attachment), "attachment", reference.attachment
        else:
            value = f"{reference.namespace}/{reference.name}"
            pod, field = self.by_key(value) or self.by_name(value), "name"
        if pod is None:
            raise UnknownEndpoint(field, value)
        return pod

    def siblings_of(self, pod: Pod) -> list[Pod]:
        """Return the endpoints of the same container on its other Docker networks."""
        linked = (each for each in self._pods.values() if each.segment and not each.disconnecting)
        return [each for each in linked if each.netns == pod.netns and each.id != pod.id]

    def with_identity(self, identity: Identity) -> tuple[Pod, ...]:
        """Return the pods of one identity."""
        return tuple(pod for pod in self._pods.values() if pod.identity == identity)

    def identities(self) -> frozenset[Identity]:
        """Return the identities of local pods."""
        return frozenset(pod.identity for pod in self._pods.values() if pod.identity)

    def devices(self) -> dict[int, str]:
        """Return the host's ends of the links of pods that aren't disconnecting: index -> name."""
        return {pod.ifindex: pod.host_interface for pod in self if pod.ifindex and not pod.disconnecting}

    def next_id(self) -> EndpointId:
        """Return the next free ID in round-robin order, so that IDs are reused late.

        Raises:
            NoEndpointId: All IDs are in use.
        """
        for step in range(1, LAST_ID + 1):
            number = EndpointId((self._last_id + step - 1) % LAST_ID + 1)
            if number not in self._pods and number not in self._reserved:
                self._last_id = number
                return number
        raise NoEndpointId(LAST_ID)

    def reserve(self, endpoint: EndpointId) -> None:
        """Prevent the reuse of an ID that still has a row in the endpoints table."""
        self._reserved.add(endpoint)

    def is_reserved(self, endpoint: EndpointId) -> bool:
        """Return True if an ID is reserved."""
        return endpoint in self._reserved

    def free(self, endpoint: EndpointId) -> None:
        """Release a reserved ID."""
        self._reserved.discard(endpoint)

    def put(self, pod: Pod) -> None:
        """Add or replace a pod.

        Raises:
            NameTaken: Another pod has the same key.
        """
        other = self._ids.get(pod.key)
        if other is not None and other != pod.id:
            raise NameTaken(pod.key, self._pods[other].netns)
        self.changing.emit(self._pods.get(pod.id), pod)
        self._pods[pod.id] = pod
        self._ids[pod.key] = pod.id

    def remove(self, endpoint: EndpointId) -> None:
        """Forget a pod."""
        pod = self._pods.pop(endpoint, None)
        if pod is not None:
            del self._ids[pod.key]
