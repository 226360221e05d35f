"""Clusters are connected, disconnected and given new credentials under traffic."""

import pytest

from cilia.cli.localcluster.mesh import connect, disconnect, run_mesh
from cilia.contracts.mesh import CLUSTERS, Reach
from laboratory.balancing.clients import SILENCE_SECONDS, outcome
from laboratory.wait import block_until
from tests.cluster.mesh.extent import in_one_mode
from tests.cluster.mesh.global_services import global_service, wait_for_backends, ways_to
from tests.cluster.mesh.stage import MeshFixture
from tests.cluster.mesh.traffic import between, guard, steady
from tests.cluster.mesh.union import converge

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


@pytest.mark.parametrize("grace_seconds", [0, 3])
def test_disconnecting_and_reconnecting_two_clusters_does_not_affect_third(
    stage: MeshFixture, grace_seconds: int
) -> None:
    a, b, c = stage
    guard(stage)
    with steady(stage, [*between(a, c), *between(b, c)]):
        disconnect(a.cluster, b.cluster, grace_seconds=grace_seconds)
        block_until(lambda: b.name not in a.services.read(CLUSTERS) and a.name not in b.services.read(CLUSTERS))
        converge(stage.mesh.clusters)
        assert not {outcome(*way, seconds=SILENCE_SECONDS) for way in between(a, b)} & {a.web.name, b.web.name}
        connect(a.cluster, b.cluster)
        stage.converge()
        with steady(stage, between(a, b)):
            pass


def test_flows_survive_mesh_disconnect_if_reconnected_within_grace_period(stage: MeshFixture) -> None:
    a, b, c = stage
    stage.everywhere(lambda site: site.services.apply(global_service()))
    guard(stage)
    wait_for_backends(by := ways_to(a), a, b, c)
    with steady(stage, [*between(*stage), *by * 6]):
        disconnect(a.cluster, b.cluster, grace_seconds=600)
        wait_for_backends(by, a, c)
        connect(a.cluster, b.cluster)
        wait_for_backends(by, a, b, c)
        stage.converge()


@in_one_mode
def test_cluster_mesh_credentials_rotate_without_packet_loss(stage: MeshFixture) -> None:
    a, b, _ = stage
    guard(stage)
    with steady(stage, between(*stage)):
        former = a.wait_for(b, Reach.READY).expires_ns
        for site in stage:
            run_mesh(site.cluster, "rotate", site.next.name, "--wait")
        assert a.wait_for(b, Reach.READY).expires_ns > former
        b.add("node2", "late", {"app": "client", "version": "2"})
        stage.converge()
