"""Tests mesh faults under traffic and changes: no allowed packet is lost, no denied packet passes,
and every cluster converges to the combined state of all etcds.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.mesh import connect
from cilia.contracts.mesh import Reach
from laboratory.balancing.clients import ClientPath
from laboratory.command_line import cilia
from laboratory.faults.etcd_backups import copy_data, put_data_back, restore_snapshot, save_snapshot
from laboratory.faults.stepped_clock import stepped_clock
from laboratory.partitions import Plane, cut
from laboratory.partitions import Way as Direction
from laboratory.wait import block_until
from tests.cluster.mesh.extent import in_one_mode
from tests.cluster.mesh.global_services import global_service, offer_remote_services, wait_for_backends, ways_to
from tests.cluster.mesh.stage import MESH, SILENT_SECONDS, MeshFixture, Site
from tests.cluster.mesh.traffic import between, guard, steady, ways
from tests.cluster.mesh.union import imported

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.timeout(600)]
TIMERS = ("--drain-after", f"{SILENT_SECONDS + 1}s", "--forget-after", f"{SILENT_SECONDS + 4}s")
NO_TIMERS = ("--drain-after", "never", "--forget-after", "never")
Act = Callable[[LocalCluster, Path], None]


@pytest.fixture
def allowed(stage: MeshFixture) -> list[ClientPath]:
    """Ways between all clusters: to pods, and to services that have only remote backends."""
    guard(stage)
    return [*between(*stage), *offer_remote_services(stage)]


def change(site: Site, name: str) -> None:
    """Replace the pods that a test has added by one of a new identity."""
    former = site.pods[3:]
    site.add("node2", name, {"app": "client", "version": name})
    for pod in former:
        site.remove(pod)


@contextmanager
def no_flap(site: Site, other: Site) -> Iterator[None]:
    """Fail if a row that a cluster has of another before and after the block was gone between."""
    before = imported(site.cluster, other.name)
    yield
    after = imported(site.cluster, other.name)
    assert before.keys() & after.keys()
    assert [
        key for key in before.keys() & after.keys() if before[key].create_revision != after[key].create_revision
    ] == []


@pytest.mark.parametrize("letter", "abc")
@in_one_mode
def test_mesh_traffic_survives_kill_and_freeze_of_each_process(
    stage: MeshFixture, allowed: list[ClientPath], letter: str
) -> None:
    site: Site = getattr(stage, letter)
    cluster = site.cluster
    with steady(stage, allowed) as traffic, no_flap(site.next, site), no_flap(site, site.next):
        for number, process in enumerate(("etcd", "nats", MESH, f"agent/node{1 + (letter == 'b')}")):
            for fail, mend in ((cluster.kill, cluster.start), (cluster.freeze, cluster.thaw)):
                fail(process)
                change(site.next, f"{fail.__name__}{number}")
                if process in ("etcd", MESH):
                    site.next.wait_for(site, Reach.SILENT)
                traffic.go_on()
                mend(process)
                stage.converge()


@pytest.mark.parametrize("plane", [Plane.CONTROL, Plane.READING])
@in_one_mode
def test_remote_cluster_state_persists_in_partition_and_syncs_afterwards(
    stage: MeshFixture, allowed: list[ClientPath], plane: Plane
) -> None:
    """Rows deleted during a partition are removed afterwards, and no valid row is ever missing."""
    a, b, c = stage
    doomed = [b.add("node1", f"doomed{number}", {"app": "client", "number": str(number)}) for number in range(3)]
    backend = b.add("node2", "spare", {"app": "spare"})
    stage.everywhere(lambda site: site.services.apply(global_service("spare", "spare")))
    stage.converge()
    with steady(stage, allowed), no_flap(a, b):
        with cut(a.cluster, b.cluster, plane):
            a.wait_for(b, Reach.SILENT)
            known = imported(a.cluster, b.name)
            for number in range(2):
                b.add("node2", f"new{number}", {"app": "client", "new": str(number)})
            for pod in (*doomed, backend):
                b.remove(pod)
            b.wait_for(a, Reach.READY if plane is Plane.READING else Reach.SILENT)
            c.wait_for(b, Reach.READY)
            assert (a.wait_for(b, Reach.SILENT).age_seconds or 0) >= SILENT_SECONDS
            assert imported(a.cluster, b.name) == known
        stage.converge()


def test_cluster_restart_during_partition_keeps_remote_cluster_state(
    stage: MeshFixture, allowed: list[ClientPath]
) -> None:
    """Restarted components keep remote backends, nodes and identities that they cannot refresh."""
    a, b, c = stage
    with steady(stage, allowed) as traffic, no_flap(a, b):
        with cut(a.cluster, b.cluster, Plane.CONTROL), cut(a.cluster, c.cluster, Plane.CONTROL):
            names = list(a.cluster.state.processes)
            for name in names:
                a.cluster.kill(name)
            for name in (each for each in names if each != MESH):
                a.cluster.start(name, wait=name in ("etcd", "nats"))
            block_until(lambda: {name for name, problem in a.cluster.problems().items() if problem} == {MESH})
            traffic.go_on(100)
            a.cluster.start(MESH)
            a.wait_for(b, Reach.SILENT)
        stage.converge()


@pytest.mark.parametrize("plane", [Plane.CONTROL, Plane.ALL])
def test_long_mesh_partition_drains_remote_backends_and_keeps_pod_identities(stage: MeshFixture, plane: Plane) -> None:
    """The silent cluster's backends are drained, and its pods never get the world identity."""
    a, b, c = stage
    connect(a.cluster, b.cluster, *TIMERS)
    stage.everywhere(lambda site: site.services.apply(global_service()))
    guard(stage)
    wait_for_backends(by := ways_to(a), a, b, c)
    with steady(stage, [*between(a, c), *between(b, c)]) as traffic:
        with cut(a.cluster, b.cluster, plane):
            change(b, "late")
            wait_for_backends(by, a, c)
            for one, other in ((a, b), (b, a)):
                block_until(lambda: not one.wait_for(other, Reach.SILENT).counts.endpoints)  # noqa: B023
            assert a.wait_for(b, Reach.SILENT).standing.is_draining
            wait_for_backends(ways_to(c), a, b, c)
            traffic.go_on(100)
        stage.converge()
        wait_for_backends(by, a, b, c)
        with steady(stage, between(a, b)):
            connect(a.cluster, b.cluster, *NO_TIMERS)


def test_one_way_partition_between_two_mesh_clusters_does_not_affect_third(stage: MeshFixture) -> None:
    a, b, c = stage
    guard(stage)
    with steady(stage, [*between(a, c), *between(b, c)]):
        with cut(a.cluster, b.cluster, Plane.DATA, Direction.THERE):
            change(b, "late")
            stage.converge()
        with steady(stage, between(a, b)):
            pass


@pytest.mark.parametrize(
    ("back_up", "restore"), [(save_snapshot, restore_snapshot), (copy_data, put_data_back)], ids=["snapshot", "data"]
)
@in_one_mode
def test_etcd_restore_does_not_flap_mesh_state(
    stage: MeshFixture, allowed: list[ClientPath], tmp_path: Path, back_up: Act, restore: Act
) -> None:
    """The etcd of cluster b is restored: a reads its export, and b keeps a's rows in it."""
    a, b, _ = stage
    for site in (a, b):
        change(site, "old")
    stage.converge()
    back_up(b.cluster, tmp_path / "backup")
    stage.converge()
    for site in (a, b):
        change(site, "young")
    stage.converge()
    young = [way for one, other in ((a, b), (b, a)) for way in ways(one.pods[-1], other.web.addresses)]
    with steady(stage, [*allowed, *young]), no_flap(a, b):
        restore(b.cluster, tmp_path / "backup")
        stage.converge()
        block_until(lambda: not any(b.cluster.problems().values()))
        a.add("node1", "after", {"app": "client", "version": "after"})
        stage.converge()


@in_one_mode
def test_etcd_restore_with_stopped_control_plane_loses_no_remote_cluster_pod(
    stage: MeshFixture, allowed: list[ClientPath], tmp_path: Path
) -> None:
    a, b, _ = stage
    save_snapshot(b.cluster, tmp_path / "backup")
    for site in (a, b):
        change(site, "unsaved")
    stage.converge()
    young = [way for one, other in ((a, b), (b, a)) for way in ways(one.pods[-1], other.web.addresses)]
    components = [name for name in b.cluster.state.processes if name.startswith("service/")]
    status = ("--cluster", b.cluster.layout.name, "status")
    with steady(stage, [*allowed, *young]):
        for name in components:
            b.cluster.kill(name)
        restore_snapshot(b.cluster, tmp_path / "backup")
        for name in components:
            if "mesh" not in name:
                b.cluster.start(name, wait=False)
        block_until(lambda: f"waiting for cluster/{a.cluster.layout.name}" in cilia(*status).stdout)
        for name in components:
            if "mesh" in name:
                b.cluster.start(name)
        block_until(lambda: "etcd has lost data" not in cilia(*status).stdout)
        stage.converge()


@in_one_mode
def test_clock_jump_marks_no_remote_cluster_as_unresponsive(
    stage: MeshFixture, allowed: list[ClientPath], tmp_path: Path
) -> None:
    a, b, _ = stage
    skewed, after_seconds = (MESH, "service/identity-1", "service/loadbalancer-1", "agent/node1"), 8
    connect(a.cluster, b.cluster, "--drain-after", "10m", "--forget-after", "20m")
    with steady(stage, allowed), no_flap(a, b), no_flap(b, a):
        prefix = stepped_clock(tmp_path, step_seconds=86_400, after_seconds=after_seconds)
        stepped = time.monotonic() + after_seconds + SILENT_SECONDS
        for name in skewed:
            b.cluster.kill(name)
            b.cluster.start(name, prefix=prefix)
        block_until(lambda: time.monotonic() > stepped)
        for site in (a, b):
            change(site, "late")
        stage.converge()
        for one, other in ((a, b), (b, a)):
            assert (one.wait_for(other, Reach.READY).age_seconds or 0) < 600
        for name in skewed:
            b.cluster.restart(name)
        connect(a.cluster, b.cluster, *NO_TIMERS)
        stage.converge()
