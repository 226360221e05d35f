"""Fixtures for the fake clusters east, west and north, each with a real certificate authority."""

import argparse
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from msgspec.structs import replace

from cilia.cli.localcluster.credentials import make_credentials
from cilia.client.session import Session
from cilia.contracts.identities import Numbering
from cilia.contracts.loadbalancer import ObjectsGot
from cilia.contracts.mesh import Membership, Reach, Standing
from cilia.contracts.mesh_service import Connect, Counts, Disconnect, MeshReport, PeerCredentials, RemoteReport
from cilia.contracts.messages import Empty
from cilia.runtime.pki.directory import PkiDirectory
from tests.unit.cli.commands.fake_cluster import (
    UNAVAILABLE,
    FakeBus,
    FakeCluster,
    FakeSession,
    Run,
    replace_open_session,
)


class Member:
    """A cluster whose mesh service stores what it is told, and reads every remote at once."""

    def __init__(self, cluster: FakeCluster, number: int, pki: PkiDirectory) -> None:
        self.cluster, self.pki = cluster, pki
        self.membership = Membership(
            cluster.name, Numbering(number), (f"10.{number}.0.0/16",), ("172.31.0.0/16",), "native"
        )
        self.endpoints: tuple[str, ...] = (f"{cluster.name}:2378",)
        self.remotes: dict[str, RemoteReport] = {}
        self.credentials: dict[str, PeerCredentials | None] = {}
        self.unfit = ""
        self.is_reached = self.has_tls = True
        cluster.answers |= {
            "request.mesh.survey": lambda _: self.report(),
            "request.loadbalancer.get": ObjectsGot((), sharing={}),
            "request.mesh.connect": self.connect,
            "request.mesh.disconnect": self._disconnect,
        }

    def report(self) -> MeshReport:
        return MeshReport(self.membership, self.endpoints, Counts(2, 3, 4, 5), (*self.remotes.values(),), self.unfit)

    def connect(self, request: Connect) -> Empty:
        if not request.dry_run:
            name = request.remote.membership.name
            self.remotes[name] = RemoteReport(request.remote, Standing(Reach.READY), Counts(1, 2, 3, 4), 0.0)
            self.credentials[name] = request.credentials
        return Empty()

    def _disconnect(self, request: Disconnect) -> Empty:
        known = self.remotes.pop(request.name)
        if request.grace_seconds:
            self.remotes[request.name] = replace(
                known, remote=replace(known.remote, leave_seconds=request.grace_seconds)
            )
        return Empty()

    def run(self, *words: str, text: str = "") -> Run:
        """Run a command as its admin, whose environment names his credentials."""
        self.cluster.monkeypatch.setenv("CILIA_PKI", str(self.pki.path))
        return self.cluster.run("--cluster", self.cluster.name, "--nats", "nats://here", *words, text=text)


@dataclass
class Mesh:
    """The three, not connected."""

    east: Member
    west: Member
    north: Member
    contexts: Path


@pytest.fixture(scope="session")
def issued(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """The certificate directory of each cluster, for tests to copy."""
    directory = tmp_path_factory.mktemp("issued")
    return {name: make_credentials(directory / name, name, "admin.ann").path for name in ("east", "west", "north")}


@pytest.fixture
def mesh(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, issued: dict[str, Path]
) -> Mesh:
    members = {
        name: Member(
            FakeCluster(capsys, monkeypatch, name),
            number,
            PkiDirectory(shutil.copytree(issued[name], tmp_path / name), name),
        )
        for number, name in enumerate(issued, 1)
    }

    @asynccontextmanager
    async def open_session(arguments: argparse.Namespace) -> AsyncIterator[Session]:
        member = members[arguments.cluster.removeprefix("k8s:")]
        if not member.is_reached:
            raise UNAVAILABLE
        session = FakeSession(FakeBus(member.cluster), member.cluster)  # type: ignore[arg-type]
        session.credentials = member.pki.path / "admin.ann" if member.has_tls else None
        yield session

    replace_open_session(monkeypatch, open_session)
    contexts = tmp_path / "contexts.toml"
    contexts.write_text("".join(f'[{name}]\nnats = "nats://{name}"\npki = "{name}"\n' for name in members))
    monkeypatch.setenv("CILIA_CONTEXTS", str(contexts))
    return Mesh(members["east"], members["west"], members["north"], contexts)


@pytest.fixture
def full(mesh: Mesh) -> Mesh:
    """Each is connected with each."""
    for one, other in ((mesh.east, "west"), (mesh.east, "north"), (mesh.west, "north")):
        assert one.run("mesh", "connect", other).code == 0
    return mesh
