"""Tests that two connected local clusters outlive their certificates. These are backdated, so that
they end within the test.
"""

import os
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.mesh import Reach
from cilia.contracts.mesh_service import MESH_CONNECT, MESH_SURVEY, Connect, RemoteReport
from cilia.contracts.messages import Empty
from cilia.runtime.pki.authority import LIFETIME
from cilia.runtime.pki.directory import PkiDirectory
from laboratory.balancing.control import Services
from laboratory.mesh import LocalMesh
from laboratory.policies import Policies
from laboratory.wait import block_until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

LEFT = timedelta(seconds=45)
NOT_RENEWED = "and was not renewed"


@pytest.fixture(scope="module")
def mesh() -> Iterator[LocalMesh]:
    made = LocalMesh.up([f"{each}-{os.getpid()}" for each in ("east", "west")], nodes=1)
    yield made
    made.down()


def directory_of(cluster: LocalCluster) -> PkiDirectory:
    return PkiDirectory(cluster.layout.credentials, cluster.layout.name)


def status_of(cluster: LocalCluster) -> str:
    return Policies(cluster).cilia("status", "-o", "json").stdout


def remote_of(cluster: LocalCluster) -> RemoteReport:
    def report() -> tuple[RemoteReport, ...]:
        return Services(cluster).run(lambda session: session.bus.call(MESH_SURVEY, Empty())).remotes

    return block_until(report)[0]


def test_expired_mesh_certificate_is_reported_and_renewed_once_the_issuer_runs(mesh: LocalMesh) -> None:
    east, west = mesh.clusters
    east.kill("issuer")
    with directory_of(east).issue_to_peer(west.layout.name, datetime.now(UTC) - LIFETIME - LEFT) as expired:
        request = Connect(remote_of(west).remote, expired)
        Services(west).run(lambda session: session.bus.call(MESH_CONNECT, request))
    block_until(lambda: "cannot reach its issuer" in status_of(west), poll_seconds=1)
    assert remote_of(west).expires_ns < time.time_ns()
    east.start("issuer")
    block_until(lambda: remote_of(west).expires_ns > time.time_ns(), seconds=90, poll_seconds=0.5)
    block_until(lambda: remote_of(west).standing.reach is Reach.READY and (remote_of(west).age_seconds or 0) < 2)
    assert not remote_of(west).renewal_problem


def test_local_cluster_reports_a_stopped_renewal_and_outlives_its_certificates(mesh: LocalMesh) -> None:
    east, end = mesh.clusters[0], datetime.now(UTC) + LEFT
    east.kill("issuer")
    directory_of(east).rotate(end - LIFETIME)
    east.take_credentials(restart_etcd=False)
    east.restart("service/operator-1")  # it would look again only after ten minutes
    block_until(lambda: status_of(east).count(NOT_RENEWED) >= 9, poll_seconds=1)
    east.start("issuer")
    block_until(lambda: datetime.now(UTC) > end + timedelta(seconds=1), seconds=2 * LEFT.seconds, poll_seconds=0.5)
    assert Policies(east).cilia("pki", "status").returncode == 0  # NATS has been reloaded
    east.restart_gently(["etcd", "nats"], lambda _: None)  # all clients must connect again
    block_until(lambda: Policies(east).cilia("status").returncode == 0, poll_seconds=1)
    block_until(lambda: NOT_RENEWED not in status_of(east), poll_seconds=1)
    assert east.pod("node1", "shop", "web", {"app": "web"}).ipv4
