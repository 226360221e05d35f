"""The basics of a mesh: policy between clusters, and a global service."""

import pytest

from cilia.contracts.mesh import Reach
from laboratory.partitions import Plane, cut
from tests.cluster.mesh.global_services import global_service, wait_for_backends, ways_to
from tests.cluster.mesh.matrix import Attempt, check
from tests.cluster.mesh.stage import MESH, MeshFixture
from tests.cluster.mesh.traffic import between, guard, steady

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def passes_the_guard(attempt: Attempt) -> bool:
    source, target = attempt.source, attempt.target
    if source.role == "client":
        return target.role == "web"
    return target.role == "client" or (target.role == "hidden" and source.site is not target.site.next)


def test_all_cluster_mesh_pods_connect_until_policy_restricts_by_cluster(stage: MeshFixture) -> None:
    check(stage, lambda _: True)
    guard(stage)
    check(stage, passes_the_guard)


def test_global_service_survives_partition_and_restart(stage: MeshFixture) -> None:
    a, b, _ = stage
    stage.everywhere(lambda site: site.services.apply(global_service()))
    guard(stage)
    wait_for_backends(by := ways_to(a), *stage)
    with steady(stage, [*between(*stage), *by]):
        with cut(a.cluster, b.cluster, Plane.CONTROL):
            a.wait_for(b, Reach.SILENT)
            b.add("node2", "late", {"app": "client", "version": "2"})
            a.cluster.restart(MESH)
        stage.converge()
