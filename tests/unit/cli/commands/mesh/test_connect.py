"""``cilia mesh connect``, ``invite`` and ``disconnect``."""

import asyncio
import base64
import json
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from cilia.cli.commands.kubernetes.programs import Programs
from cilia.contracts.mesh import Reach, Standing
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.principals import Principal, Role
from cilia.runtime.errors import Refused
from cilia.runtime.pki.authority import CertInfo, key_id, make_authority, read_certificate
from cilia.runtime.pki.revoked import RevokedSerials
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE
from tests.unit.cli.commands.mesh.conftest import Member, Mesh


def held(by: Member, host: str) -> CertInfo:
    credentials = by.credentials[host]
    assert credentials is not None
    return read_certificate(credentials.certificate.encode())


def is_revoked(holder: CertInfo, host: Member) -> bool:
    return holder.serial in RevokedSerials(host.pki.of(Principal(Role.MESH)))


def test_mesh_connect_exchanges_cluster_configuration_and_certificates(mesh: Mesh) -> None:
    run = mesh.east.run("mesh", "connect", "west", "--wait")
    assert run.code == 0
    assert "cluster west: id 2 of 8 bits; pods 10.2.0.0/16; nodes 172.31.0.0/16; routing native" in run.out
    for guest, host in ((mesh.east, mesh.west), (mesh.west, mesh.east)):
        remote, holder = guest.remotes[host.cluster.name].remote, held(guest, host.cluster.name)
        assert (remote.membership, remote.endpoints) == (host.membership, host.endpoints)
        assert str(holder.principal) == f"peer.{guest.cluster.name}"
        assert holder.authority == key_id((host.pki.path / "mesh" / "ca.crt").read_bytes())
    assert "PRIVATE" not in run.out + run.err


def test_mesh_connect_gets_no_credentials_from_cluster_without_tls(mesh: Mesh) -> None:
    mesh.west.has_tls = False
    assert mesh.east.run("mesh", "connect", "west").code == 0
    assert (mesh.east.credentials["west"], held(mesh.west, "east").principal.name) == (None, "west")


def test_repeated_mesh_connect_renews_certificates_without_changing_timers(mesh: Mesh) -> None:
    mesh.east.run("mesh", "connect", "west", "--drain-after", "30s", "--forget-after", "5m")
    first = held(mesh.east, "west")
    mesh.west.membership = replace(mesh.west.membership, pod_networks=("10.0.0.0/8",))
    run = mesh.east.run("mesh", "connect", "west", "--forget-after", "never")
    assert "warning: the configuration has changed: west now has pods 10.0.0.0/8 instead of 10.2.0.0/16" in run.err
    assert held(mesh.east, "west").serial != first.serial
    assert not is_revoked(first, mesh.west)
    remote = mesh.west.remotes["east"].remote
    assert (remote.drain_seconds, remote.forget_seconds) == (30, 0)


def test_mesh_rotate_renews_certificates_and_keeps_remote_configuration(mesh: Mesh) -> None:
    assert mesh.east.run("mesh", "rotate", "west").code == 2
    mesh.east.run("mesh", "connect", "west", "--drain-after", "30s")
    first, remote = held(mesh.east, "west"), mesh.east.remotes["west"].remote
    mesh.west.membership = replace(mesh.west.membership, pod_networks=("10.0.0.0/8",))
    assert mesh.east.run("mesh", "rotate", "west", "--wait").code == 0
    assert (held(mesh.east, "west") != first, mesh.east.remotes["west"].remote) == (True, remote)


def test_dry_run_or_rejected_mesh_connect_leaves_no_config_or_certificates(mesh: Mesh) -> None:
    """A cluster ID that is taken is refused, and the error names the cluster that has it."""
    assert mesh.east.run("mesh", "connect", "west", "--dry-run").code == 0
    mesh.west.cluster.answers["request.mesh.connect"] = Refused(Problem(ProblemCode.CONFLICT, "id 1 is north's"))
    run = mesh.east.run("mesh", "connect", "west")
    assert (run.code, run.err) == (1, "cilia: west refused the request: id 1 is north's\n")
    assert (mesh.east.remotes, mesh.east.pki.peers(), mesh.west.pki.peers()) == ({}, {}, {})


def test_mesh_connect_fails_when_remote_cluster_has_unexpected_name(mesh: Mesh) -> None:
    mesh.west.membership = replace(mesh.west.membership, name="north")
    run = mesh.east.run("mesh", "connect", "west")
    assert (run.code, run.err, mesh.east.remotes) == (
        1,
        "cilia: expected to reach cluster west, but the cluster that responded is named 'north'\n",
        {},
    )


def test_mesh_connect_reports_missing_input_before_storing_anything(mesh: Mesh) -> None:
    def refusal(*words: str) -> tuple[int, str]:
        run = mesh.east.run("mesh", "connect", *words)
        assert not mesh.east.remotes
        return run.code, run.err.replace(f"{mesh.contexts.parent}/", "").removeprefix("cilia: ").strip()

    assert refusal() == (2, "mesh connect: specify the other cluster, or an invitation file with --from")
    assert refusal("east") == (2, "east: both clusters are named east; names must be unique in a mesh")
    assert refusal("south") == (2, "cluster 'south': not a local cluster, and not defined in contexts.toml")
    wrong = ("--directory", str(mesh.north.pki.path))
    assert refusal("west", *wrong) == (
        2,
        "north: does not contain the certificate authority of east; specify its PKI directory",
    )
    mesh.west.unfit = "it has no id"
    assert refusal("west") == (1, "west can't be part of a mesh: it has no id")
    del mesh.west.cluster.answers["request.mesh.survey"]
    assert refusal("west")[1].startswith("the mesh component of west is unavailable: no replica is running")
    mesh.contexts.write_text('[west]\ntls = "x"')
    assert refusal("west") == (
        2,
        "contexts.toml: the context [west] needs either the key 'nats' or the key 'kubernetes'",
    )
    mesh.contexts.write_text('[west]\nnast = "x"')
    assert "unknown field `nast`" in refusal("west")[1]


def test_mesh_connect_reports_when_only_one_cluster_stored_the_connection(mesh: Mesh) -> None:
    answers = mesh.west.cluster.answers
    answers["request.mesh.connect"] = [Empty(), UNAVAILABLE]
    run = mesh.east.run("mesh", "connect", "west")
    assert (run.code, "only east stored the connection" in run.err) == (3, True)
    answers["request.mesh.connect"] = [UNAVAILABLE, Refused(Problem(ProblemCode.UNAVAILABLE, "")), mesh.west.connect]
    assert (mesh.east.run("mesh", "connect", "west").code, [*mesh.west.remotes]) == (0, ["east"])


@pytest.mark.parametrize(("reach", "age"), [(Reach.SILENT, 0.0), (Reach.READY, 1000.0)])
def test_mesh_connect_wait_ignores_sync_status_from_before_connection(full: Mesh, reach: Reach, age: float) -> None:
    stale = replace(full.west.remotes["east"], standing=Standing(reach, "no route"), age_seconds=age)
    full.west.cluster.answers["request.mesh.survey"] = replace(full.west.report(), remotes=(stale,))
    run = full.east.run("mesh", "connect", "west", "--wait", "--timeout", "3")
    assert (run.code, run.err.splitlines()[-1]) == (
        3,
        "cilia: east is unavailable: west did not sync with east within 3 s: no route",
    )


def test_mesh_invitation_connects_only_the_two_clusters_it_names(mesh: Mesh) -> None:
    mesh.contexts.unlink()
    invitation = mesh.west.run("mesh", "invite", "east").out

    def accept(guest: Member, *words: str, text: str = invitation) -> str:
        run = guest.run("mesh", "connect", *words, "--from", "-", text=text)
        return run.err if run.code else run.out

    assert "was created for cluster 'east', but this cluster is north" in accept(mesh.north)
    assert "comes from cluster 'west', not from north" in accept(mesh.east, "north")
    assert "not a valid invitation" in accept(mesh.east, text="{}")
    assert accept(mesh.east).startswith("cluster west: id 2 of 8 bits; pods 10.2.0.0/16")
    assert (held(mesh.east, "west"), mesh.west.remotes) == (mesh.west.pki.peers()[Principal(Role.PEER, "east")], {})
    assert "west is already connected" in accept(mesh.east)
    assert accept(mesh.east, "west").startswith("cluster west: id 2")


def test_mesh_certificate_is_signed_with_ca_from_kubernetes_secret(mesh: Mesh) -> None:
    authority = make_authority("k8s", datetime.now(UTC))
    data = {"cluster.crt": authority.certificate, "cluster.key": authority.key}
    secret = json.dumps({"data": {name: base64.b64encode(value).decode() for name, value in data.items()}})
    mesh.contexts.write_text('[west]\nkubernetes = "west"')
    patches = []

    def kubectl(programs: Programs, verb: str, *words: str) -> str:
        if verb == "patch":
            patches.append(base64.b64decode(json.loads(words[-1])["data"]["peer.east.crt"]))
        return {"west": secret}[programs.context]

    mesh.east.cluster.monkeypatch.setattr(Programs, "kubectl", kubectl)
    assert mesh.east.run("mesh", "connect", "west").code == 0
    assert held(mesh.east, "west").authority == key_id(authority.certificate)
    assert [*map(read_certificate, patches)] == [held(mesh.east, "west")]  # the issuers renew only this one


def test_mesh_ca_switch_is_refused_until_every_peer_trusts_new_ca(full: Mesh) -> None:
    full.east.cluster.monkeypatch.setattr(
        "cilia.cli.commands.admin.pki.compare_certificates", lambda *_: asyncio.sleep(0, {})
    )
    full.east.pki.prepare_authority(datetime.now(UTC))
    full.east.run("mesh", "connect", "north")
    run = full.east.cluster.run("--cluster", "east", "pki", "rotate", "--authority", "switch")
    assert (run.code, "'cilia mesh rotate west' renews it" in run.err, "north" in run.err) == (1, True, False)
    full.east.run("mesh", "connect", "west")
    assert full.east.cluster.run("--cluster", "east", "pki", "rotate", "--authority", "switch").code == 0


def test_mesh_disconnect_removes_both_directions_and_revokes_both_certificates(full: Mesh) -> None:
    assert full.east.run("mesh", "disconnect", "west").code == 0
    assert [full.east.remotes["west"].remote.leave_seconds, full.west.remotes["east"].remote.leave_seconds] == [
        300,
        300,
    ]
    assert full.east.run("mesh", "disconnect", "west", "--now").code == 0
    assert [*full.east.remotes, *full.west.remotes] == ["north", "north"]
    assert is_revoked(held(full.west, "east"), full.east)
    assert is_revoked(held(full.east, "west"), full.west)
    assert not is_revoked(held(full.north, "east"), full.east)


def test_local_mesh_disconnect_succeeds_when_remote_side_fails(full: Mesh) -> None:
    full.west.is_reached = False
    run = full.east.run("mesh", "disconnect", "west", "--now")
    assert (run.code, [*full.east.remotes], is_revoked(held(full.west, "east"), full.east)) == (0, ["north"], True)
    assert "run 'cilia mesh disconnect east' there" in run.err
    run = full.east.run("mesh", "disconnect", "nort")
    assert (run.code, "not connected to 'nort'" in run.err, "north" in run.err) == (0, True, True)
    run = full.east.run("mesh", "disconnect", "north", "--directory", "nowhere")
    assert (run.code, "failed to revoke peer.north" in run.err) == (0, True)
