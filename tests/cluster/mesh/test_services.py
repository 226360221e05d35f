"""Tests which clusters' backends receive new flows to a global Service."""

import pytest

from cilia.cli.localcluster.machine import Machine
from cilia.contracts.services import SERVICES
from laboratory.balancing.clients import ClientPath, Target, ask
from laboratory.balancing.manifests import PORT, service
from tests.cluster.mesh.extent import in_one_mode
from tests.cluster.mesh.global_services import global_service, wait_for_backends, ways_to
from tests.cluster.mesh.stage import MeshFixture
from tests.cluster.mesh.traffic import ways

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CHECKED = {"service.cilia.io/health-check": "tcp", "service.cilia.io/health-check-interval": "200ms"}


def test_global_service_merges_only_shared_backends(stage: MeshFixture) -> None:
    a, b, c = stage
    stage.everywhere(lambda site: site.services.apply(global_service()))
    for site in stage:
        wait_for_backends(ways_to(site), a, b, c)
    b.services.apply(global_service(shared="false"))
    wait_for_backends(ways_to(a), a, c)
    wait_for_backends(ways_to(b), a, b, c)
    c.services.apply(service(type="NodePort"))
    wait_for_backends(ways_to(a), a)
    wait_for_backends(ways_to(b), a, b)
    wait_for_backends(ways_to(c), c)
    stage.converge()


@in_one_mode
def test_global_service_affinity_applies_while_preferred_backends_are_healthy(stage: MeshFixture) -> None:
    a, b, c = stage
    for site, affinity in zip(stage, ("local", "remote", "none"), strict=True):
        site.services.apply(global_service(affinity=affinity, **CHECKED))
    for sick, expected in (
        ((), ([a], [a, c], [a, b, c])),
        ((a,), ([b, c], [c], [b, c])),
        ((a, c), ([b], [b], [b])),
        ((), ([a], [a, c], [a, b, c])),
    ):
        for site in stage:
            (stage.backends.stop if site in sick else stage.backends.serve)(site.web)
        for site, backends in zip(stage, expected, strict=True):
            wait_for_backends(ways_to(site), *backends)


def test_remote_cluster_backend_serves_pods_nodes_and_external_clients(stage: MeshFixture) -> None:
    a, b, _ = stage
    a.services.apply(global_service(app="none"))
    b.services.apply(global_service())
    wait_for_backends(by := ways_to(a), b)
    assert {ask(*way).source for way in by} == set(a.client.addresses)
    row, node = a.services.read(SERVICES)["shop/web"], a.cluster.host("node2")
    wait_for_backends(ways(node, row.cluster_ips, PORT), b)
    ipv4, ipv6 = map(str, a.cluster.layout.hub_addresses)
    outside = Machine(name="hub", ipv4=ipv4, ipv6=ipv6, network=a.cluster.layout.hub)
    targets = [Target(address, port.node_port, port.name) for address in node.addresses for port in row.ports]
    wait_for_backends([ClientPath(outside, target) for target in targets], b)
