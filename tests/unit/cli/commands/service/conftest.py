"""A fake cluster with services."""

import pytest

from cilia.contracts.services import Backend, BackendKey, BackendState, Service, ServicePort, ServiceType
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import ENDPOINTS, NODES

HTTP = ServicePort("http", 6, 80, 8080, node_port=30080)
DNS = (ServicePort("dns", 17, 53), ServicePort("dns-tcp", 6, 53))
SERVICES = {
    "shop/web": Service(
        7, 1, ServiceType.LOAD_BALANCER, (HTTP,), ("10.96.0.7", "fd00:96::7"), balancer_ips=("192.0.2.7",)
    ),
    "shop/late": Service(8, 1, ServiceType.LOAD_BALANCER, (HTTP,), ("10.96.0.8",), pending="pool public is full"),
    "default/dns": Service(9, 1, ServiceType.CLUSTER_IP, DNS, ("10.96.0.10",)),
    "default/peers": Service(10, 1, ServiceType.CLUSTER_IP, (), ()),
}
BACKENDS = {
    BackendKey("shop/web", "10.244.0.2", (8080,)): Backend(1, node="node1", pod="web"),
    BackendKey("shop/web", "2001:db8::9", (8081,)): Backend(1, BackendState.QUARANTINED, 5, checker="node2"),
}


@pytest.fixture
def cluster(cluster: FakeCluster) -> FakeCluster:
    cluster.tables |= {"services": SERVICES, "backends": BACKENDS, "nodes": NODES, "endpoints": ENDPOINTS}
    return cluster
