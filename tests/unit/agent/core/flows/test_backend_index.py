"""A flow names the Services of its backend if its node cannot see the frontend."""

from cilia.contracts.ids import NodeName
from cilia.contracts.services import Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.kernel.datapath.clock import UnixClock
from services.agent.base.address import parse_packed
from services.agent.core.balancer.directory import ServiceDirectory, ServiceView
from services.agent.core.flows.backend_index import BackendIndex
from services.agent.core.flows.namer import EventNamer
from services.agent.core.flows.naming import BackendServices
from tests.unit.agent.core.flows.test_naming import PlainNames, event

PORTS = ServicePort("web", 6, 80), ServicePort("dns", 17, 53)


def put(directory: ServiceDirectory, name: str, *addresses: str) -> None:
    backends = {BackendKey(name, each, (8080, 5353)): Backend(0) for each in addresses}
    view = ServiceView(Service(1, 0, ServiceType.CLUSTER_IP, PORTS, ("10.96.0.1",)), backends)
    directory.set_local_service(name, view if addresses else None)
    directory.flush_changes(1)


def test_backend_index_follows_services_that_share_a_backend() -> None:
    put(directory := ServiceDirectory(), "shop/a", "10.0.0.1", "fd00::1")
    index, address = BackendIndex(directory), parse_packed("10.0.0.1")
    put(directory, "shop/b", "10.0.0.1")
    put(directory, "shop/broken", "no address")
    assert index.find(address, 6) == {8080: ("shop/a", "shop/b")}
    put(directory, "shop/a", "fd00::1")
    assert index.find(address, 17) == {5353: ("shop/b",)}
    put(directory, "shop/b")
    assert (index.find(address, 6), index.find(parse_packed("fd00::1"), 6)) == ({}, {8080: ("shop/a",)})


async def test_events_of_one_shape_get_the_services_of_their_own_server_port() -> None:
    names = PlainNames()
    names.backend_services = lambda _: BackendServices({80: ("shop/a",)})
    events = [event()._replace(port=ports, is_reply=reply) for reply in (0, 1) for ports in ((9, 80), (80, 9))]
    packed = b"".join(each.pack() for each in events)
    _, flows = await EventNamer(NodeName("node1"), names, float).name(packed, range(4), UnixClock.now())
    assert [flow.backend_of for flow in flows] == [("shop/a",), (), (), ("shop/a",)]
