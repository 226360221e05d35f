"""A pod that routes under native routing, where replies need the routes that the manual names."""

from contextlib import closing

import pytest

from cilia.contracts.workloads import Workload
from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import ANSWER_SECONDS, Target
from laboratory.balancing.manifests import PROTOCOLS, TARGET_PORT
from laboratory.faults.firewalls import KUBE_PROXY
from laboratory.pool import Configuration
from laboratory.wait import wait_until
from tests.cluster.workloads.site import Site
from tests.cluster.workloads.test_router_pods import CLIENTS, SETTINGS, ip, reaches, site  # noqa: F401

pytestmark = pytest.mark.cluster

ALTERS_CLUSTER = True
CLUSTER_CONFIG = Configuration(nodes=2, routing="native", firewall=KUBE_PROXY)


async def test_router_pod_reaches_a_natively_routed_pod_and_a_node(site: Site) -> None:  # noqa: F811
    here, there = site.cluster.host("node1"), site.cluster.host("node2")
    async with site.publishing():
        await site.restart("node1", SETTINGS)
        site.tell_pod("node1", "router", Workload("router", is_router=True))
        router, far = await site.sandbox("node1", "router", "router"), site.cluster.pod("node2", "shop", "web", {})
        await wait_until(lambda: site.endpoint(router).is_router)
    for client, own, node in zip(CLIENTS, router.addresses, here.addresses, strict=True):
        ip(router, f"address add {client} dev lo")
        ip(here, f"route add {client} via {own} dev {site.endpoint(router).host_interface} onlink")
        ip(there, f"route add {client} via {node}")
    with closing(Backends()) as backends:
        for server in (far, there):
            backends.serve(server)
            targets = [Target(each, TARGET_PORT, protocol) for each in server.addresses for protocol in PROTOCOLS]
            assert [each for each in targets if not reaches(router, each, ANSWER_SECONDS)] == []
