"""Handles ``services-trace`` requests, which predict the backend of a new flow to a Service.

It reads the frontend, session affinity and load maps, and passes the results to :mod:`~.trace`.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from ipaddress import ip_address

from cilia.abi import maps, structs
from cilia.abi.enums import FrontendFlag, HostAddressKind
from cilia.abi.structs import Frontend, FrontendKey, HostAddressKey
from cilia.contracts.loadbalancer import ServiceTraced, TraceService
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.services import Algorithm, Service
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, CoarseClock
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.errors import Refused
from services.agent.base.address import ip_text, is_ipv4, parse_packed, unpack_ip
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Place, Target
from services.agent.core.balancer.frontends import ANY_NODE, Route, routes_of
from services.agent.core.balancer.trace import FrontendMatch, trace_flow, trace_redirect

# Looks up Service frontends in the BPF map, with the logic of bpf/lib/lb/frontend.h.


class FrontendLookup:
    """Reads cilia_frontends.

    Args:
        is_node: Returns True if an address belongs to any node.
    """

    def __init__(self, objects: LoadedObject, is_node: Callable[[str], bool]) -> None:
        self._frontends = objects.map(maps.FRONTENDS)
        self._own = objects.map(maps.HOST_ADDRESSES)
        self._is_node = is_node

    def close(self) -> None:
        """Close the maps."""
        self._frontends.close()
        self._own.close()

    def match(self, to: FrontendKey) -> tuple[FrontendKey, Frontend] | None:
        """Return the entry for a destination that is known to be a frontend, and its key.

        For an unused port of a Service's address, it is the wildcard entry that drops the packet.
        """
        wildcards = (FrontendKey(to.address, 0, 0, is_external) for is_external in (False, True))
        found = ((key, frontend) for key in wildcards if (frontend := self._frontends.lookup(key)))
        return self._match_port(to) or next(found, None)

    def _match_port(self, to: FrontendKey) -> tuple[FrontendKey, Frontend] | None:
        for key in (to, to._replace(address=parse_packed(ANY_NODE[not is_ipv4(unpack_ip(to.address))]))):
            if (frontend := self._frontends.lookup(key)) is not None:
                return key, frontend
        return None

    def find(self, to: FrontendKey) -> tuple[FrontendKey, Frontend] | None:
        """Return the key and entry for any destination, or None if it is not a frontend."""
        found, address = self._match_port(to), ip_text(unpack_ip(to.address))
        if found is None or ip_address(address).is_loopback or ip_address(address).is_unspecified:
            return None
        key, frontend = found
        if key == to or self._own.lookup(HostAddressKey(to.address)) == HostAddressKind.OWN:
            return found
        is_of_all = not to.is_external and not frontend.flags & FrontendFlag.HOST_PORT
        return found if is_of_all and self._is_node(address) else None


@dataclass(frozen=True, slots=True)
class Tracer:
    """Traces flows to Services on this node, without changing any state."""

    objects: LoadedObject
    frontends: FrontendLookup
    names: Mapping[int, str]
    views: Mapping[str, ServiceView]
    here: Place

    async def trace(self, flow: TraceService) -> ServiceTraced:
        """Return how a new flow would be load-balanced.

        Raises:
            Refused: A field is invalid, or the destination is not a frontend.
        """
        to = structs.FrontendKey(_parse_address("address", flow.address), flow.port, flow.protocol, flow.is_external)
        client = _parse_address("source", flow.source)
        for field, maximum in (("port", 0xFFFF), ("source_port", 0xFFFF), ("protocol", 0xFF)):
            if not 0 <= getattr(flow, field) <= maximum:
                raise Refused(Problem(ProblemCode.INVALID, f"must be 0 to {maximum}", field, str(getattr(flow, field))))
        key, entry = self.frontends.find(to) or (None, None)
        name = self.names.get(entry.service, "") if entry else ""
        if name and (redirected := trace_redirect(flow, name, self.views[name], self.here)):
            return redirected
        exposes = self.here.exposes_cluster_ips
        for route in routes_of(self.views[name], self.here.node, exposes_cluster_ips=exposes) if name else ():
            for frontend in route.frontends:
                if key == (parse_packed(frontend.address), frontend.port, route.protocol, frontend.is_external):
                    service = self.views[name].service
                    memory = self._read_affinity(service, client, to), self._read_loads(service, route)
                    return trace_flow(
                        flow, FrontendMatch(name, service.balancing, frontend, route.backends, *memory), self.here
                    )
        message = f"{self.here.node} has no such Service frontend{' for external clients' if flow.is_external else ''}"
        if not flow.is_external and (name := self._find_outside_only(to)):
            message += f": {name} serves it only to clients outside the cluster, so the flow leaves untranslated"
        raise Refused(Problem(ProblemCode.NOT_FOUND, message, "address", f"{flow.address} port {flow.port}"))

    def _find_outside_only(self, to: FrontendKey) -> str:
        _, entry = self.frontends.find(to._replace(is_external=True)) or (None, None)
        name, address = self.names.get(entry.service, "") if entry else "", ip_text(unpack_ip(to.address))
        return name if name and self.views[name].service.is_outside_only(address, to.port) else ""

    def _read_affinity(self, service: Service, client: bytes, to: structs.FrontendKey) -> Target | None:
        with self.objects.map(maps.AFFINITY) as affinities:
            known = affinities.lookup(structs.AffinityKey(service.id, client, to.port, to.protocol))
        if known is None:
            return None
        idle = (CoarseClock(self.objects.program("read_clock")).now() - known.used) % (1 << 32)
        return (known.address, known.port) if idle < service.balancing.affinity_seconds * TICKS_PER_SECOND else None

    def _read_loads(self, service: Service, route: Route) -> dict[Target, int]:
        if service.balancing.algorithm is not Algorithm.LEAST_LOADED:
            return {}
        with self.objects.map(maps.LOADS) as loads:
            words = {
                each: loads.lookup(structs.Backend(service.id, *each, route.protocol)) or 0 for each in route.backends
            }
        return {target: 0 if word >> 31 else word for target, word in words.items()}


def _parse_address(field: str, address: str) -> bytes:
    try:
        return parse_packed(address)
    except (OSError, ValueError) as error:
        raise Refused(Problem(ProblemCode.INVALID, "not an IP address", field, address)) from error
