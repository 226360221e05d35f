"""An API server keeps its connections after it has left its EndpointSlice."""

from cilia.contracts.node_addresses import held_keys
from cilia.contracts.service_objects import ListedBackend, ServiceObject, ServiceSpec, SliceSpec
from cilia.contracts.services import Service, ServicePort, ServiceType
from cilia.model.allocation.records import Allocation
from tests.unit.loadbalancer.world import KEYS, World

PORTS = (ServicePort("https", 6, 443, 6443),)
NAMES = {"name": "kubernetes", "namespace": "default", "is_imported": True}


def stored(spec):
    return {KEYS.services + spec.key: ServiceObject(spec, "{}")}


def listing(*addresses):
    ports = {"https": 6443} if addresses else {}
    return stored(SliceSpec(**NAMES, service="kubernetes", ports=ports, backends=tuple(map(ListedBackend, addresses))))


def test_removed_api_server_stays_as_unready_backend_until_grace_period_expires():
    def states(values):
        world.write(values)
        assert world.restarted().tables.backends == world.tables.backends
        return {(key.address, *key.ports): row.state for key, row in world.tables.backends.items()}

    world, hold = World(), f"{held_keys(KEYS)}listed/192.0.2.1/32"
    allocation = Allocation(Service(1, 1, ServiceType.CLUSTER_IP, PORTS, ("10.96.0.1",)))
    world.write({**stored(ServiceSpec(**NAMES, ports=PORTS)), f"{KEYS.allocations}default/kubernetes": allocation})
    old, new = ("192.0.2.1", 6443), ("192.0.2.2", 6443)
    assert states({**listing(old[0]), hold: b""}) == {old: "active"}
    assert states(listing()) == {old: "unready"}
    assert states(listing(new[0])) == {old: "unready", new: "active"}
    assert states({hold: None}) == {new: "active"}
