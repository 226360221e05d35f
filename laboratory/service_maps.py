"""Writes Services directly into the BPF maps, for tests and benchmarks that run no agent."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Any, Final

from msgspec.structs import replace

from cilia.contracts.services import Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.core.balancer.desired import build_entries
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Place
from services.agent.core.balancer.maps import ServiceMaps

HERE: Final = Place("here", "north")
WEB: Final = Service(
    id=1,
    generation=1,
    type=ServiceType.LOAD_BALANCER,
    ports=(ServicePort("tcp", IPPROTO_TCP, 80, 8080, 30080), ServicePort("udp", IPPROTO_UDP, 80, 8080, 30080)),
    cluster_ips=("10.96.0.10", "fd00:96::10"),
    balancer_ips=("203.0.113.80", "2001:db8:80::80"),
)


def service_view(
    backends: Sequence[str] | Mapping[str, Backend], name: str = "default/web", **fields: Any
) -> ServiceView:
    """Return WEB with ``fields`` replaced. Backends given only by address are active and local."""
    service = replace(WEB, has_backends=bool(backends), **fields)
    if not isinstance(backends, Mapping):
        backends = dict.fromkeys(backends, Backend(service.generation, node=HERE.node))
    ports = tuple(int(port.target) or port.port for port in service.ports)
    return ServiceView(service, {BackendKey(name, address, ports): row for address, row in backends.items()})


def set_services(objects: LoadedObject, *views: ServiceView) -> None:
    """Replace all Services in the maps, for the node and zone of ``HERE``."""
    with closing(ServiceMaps(objects)) as maps:
        wanted = {view.service.id: build_entries(view, HERE) for view in views}
        refused = maps.write({**dict.fromkeys(maps.held), **wanted}).refused
        assert not refused, refused
