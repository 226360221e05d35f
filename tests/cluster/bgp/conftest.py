"""Fixtures for a cluster whose router learns public addresses only by BGP. Each test starts without
objects.
"""

from contextlib import closing

import pytest

from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.manifests import PUBLIC_NETWORKS
from laboratory.balancing.site import Site
from laboratory.bgp.fabric import Fabric
from tests.cluster.bgp.network import Network


@pytest.fixture(scope="module")
def shared_network(shared_cluster):
    with closing(Site(shared_cluster)) as site, closing(Fabric(shared_cluster)) as fabric:
        ip(f"-n {shared_cluster.layout.hub}", [f"route del {each}" for each in PUBLIC_NETWORKS])
        yield Network(site, fabric)


@pytest.fixture
def network(shared_network):
    yield shared_network
    for process in ("bgp/node1", "agent/node1"):  # pytest shows it for a failed test
        print(shared_network.cluster.layout.log(process).read_text()[-1500:])
    shared_network.site.services.delete_all()
