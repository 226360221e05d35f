"""Collects a Service's candidate backends, called *members*.

They come from selected pods, the Service's own list, its EndpointSlices and remote clusters.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct

from cilia.contracts.mesh import SharedBackend, remote_node
from cilia.contracts.protocols import protocol_name
from cilia.contracts.service_objects import ListedBackend, ServiceSpec, SliceSpec
from cilia.contracts.services import BackendState, Service, ServicePort
from cilia.contracts.tables import Endpoint
from cilia.runtime.net.spans import family_of
from services.loadbalancer.state.pods import Pod, Pods

SEVERITY: Final = (
    BackendState.ACTIVE,
    BackendState.TERMINATING,
    BackendState.QUARANTINED,
    BackendState.UNREADY,
    BackendState.MAINTENANCE,
).index
BY_MESH, BY_SELECTOR, BY_SLICE, BY_HAND = range(4)


class Member(Struct, frozen=True, gc=False):
    """A candidate backend from one source. Several sources may list the same address."""

    listed: ListedBackend
    ports: tuple[int, ...]
    tag: str
    """The name under which its marks are stored. A later pod or Service does not inherit it."""
    rank: tuple[int, int, str]
    """Priority among members with the same address and ports. The Service's own list wins over
    slices, and slices win over the selector. Then the healthier slice entry or the newer pod wins.
    """
    cluster: str = ""
    """The remote cluster that shares this backend; empty for the local cluster."""

    @property
    def pod_name(self) -> str:
        """The pod's name as users write it. A remote pod's name starts with ``<cluster>/``."""
        return f"{self.cluster}/{self.listed.pod}" if self.cluster and self.listed.pod else self.listed.pod

    @property
    def targets(self) -> int:
        """Number of the ports that it serves."""
        return len(self.ports) - self.ports.count(0)

    @property
    def health_tag(self) -> str:
        """The name of its health check's mark. Each address of a pod can fail independently."""
        return f"{self.listed.address}@{'-'.join(map(str, self.ports))},{self.tag}"


def checked_address(tag: str) -> str:
    """Return the address in a health check's tag, or an empty string for a user's mark."""
    return tag.partition(",")[0].rpartition("@")[0]


def members_of(spec: ServiceSpec, service: Service, slices: Iterable[SliceSpec], pods: Pods) -> Iterator[Member]:
    """Yield a Service's local members. Kubernetes and user-applied objects are never combined."""
    for pod in pods.selected_by(spec):
        yield from pod_members(service, pod)
    targets = tuple(0 if isinstance(port.target, str) else port.target or port.port for port in service.ports)
    lists: list[tuple[ServiceSpec | SliceSpec, int, tuple[int, ...]]] = [(spec, BY_HAND, targets)]
    for part in (each for each in slices if each.is_imported == spec.is_imported):
        named = tuple(part.ports.get(port.name, 0) for port in service.ports)
        lists.append((part, BY_SLICE, named if part.ports or part.is_imported else targets))
    for origin, source, usual in lists:
        for each in origin.backends:
            ports = (each.port,) * len(usual) if each.port else usual
            if _is_usable(service, each.address, ports):
                tag = f"{service.id},{each.address},{each.pod}"
                yield Member(each, ports, tag, (source, -SEVERITY(each.state), origin.name))


def pod_members(service: Service, pod: Pod) -> Iterator[Member]:
    """Yield a selected pod once for each family."""
    row, revision = pod
    ports, tag = tuple(target_of(port, row) for port in service.ports), f"{service.id},{row.node},{row.id},{row.name}"
    state = BackendState.UNREADY if row.is_unready else BackendState.ACTIVE
    for address in filter(None, (row.ipv4, row.ipv6)):
        if _is_usable(service, address, ports):
            listed = ListedBackend(address, state=state, node=row.node, pod=row.name)
            yield Member(listed, ports, tag, (BY_SELECTOR, revision, tag))


def remote_members(service: Service, cluster: str, shared: SharedBackend) -> Iterator[Member]:
    """Yield a remote backend if the Service accepts its cluster and has a matching port."""
    choices, offered = service.balancing, {(name, protocol): port for name, protocol, port in shared.ports}
    ports = tuple(offered.get((port.name, port.protocol), 0) for port in service.ports)
    if choices.is_global and cluster in (choices.clusters or (cluster,)) and _is_usable(service, shared.address, ports):
        node = shared.node and remote_node(cluster, shared.node.rpartition("/")[2])
        listed = ListedBackend(shared.address, 0, shared.state, shared.weight, node, shared.zone, shared.pod)
        yield Member(listed, ports, f"{service.id},{shared.address},{shared.pod},{cluster}", (BY_MESH, 0, ""), cluster)


def _is_usable(service: Service, address: str, ports: tuple[int, ...]) -> bool:
    """Return True if the Service can use a backend. A headless Service lists every backend."""
    return not service.cluster_ips or (any(ports) and family_of(address) in map(family_of, service.cluster_ips))


def target_of(port: ServicePort, pod: Endpoint) -> int:
    """Return the pod's target port for a Service port; 0 if the pod lacks the named port."""
    if isinstance(port.target, int):
        return port.target or port.port
    wanted = port.target, protocol_name(port.protocol).upper()
    named = (number for name, protocol, number in pod.named_ports if (name, protocol.upper()) == wanted)
    return next((number for number in named if 0 < number <= 0xFFFF), 0)
