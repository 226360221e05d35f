"""Tests the credentials directory: file permissions and CA rotation."""

import json
import shutil
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from cilia.cli.commands.cli import main
from cilia.contracts.principals import Principal, Role, read_principal
from cilia.runtime.files.formats import FORMAT_VERSION
from cilia.runtime.net.tls import Credentials
from cilia.runtime.pki.authority import CA_LIFETIME, read_certificate, read_revoked
from cilia.runtime.pki.directory import PkiDirectory
from cilia.runtime.pki.errors import AuthorityExpired, DamagedCertificate, NoAuthority, NotRevocable, WrongPhase
from cilia.runtime.pki.revoked import RevokedSerials

NOW = datetime(2026, 5, 1, tzinfo=UTC)
AGENT = read_principal("agent.n1")


@pytest.fixture
def pki(tmp_path: Path) -> PkiDirectory:
    directory = PkiDirectory(tmp_path / "pki", "test")
    directory.complete([AGENT], ("127.0.0.1",), NOW)
    return directory


def test_credential_files_have_mode_0600(pki: PkiDirectory) -> None:
    files = [file for file in pki.path.rglob("*") if file.is_file()]
    assert len(files) > 20
    assert {oct(file.stat().st_mode & 0o777) for file in files} == {"0o600"}


def test_existing_credentials_are_not_regenerated(pki: PkiDirectory) -> None:
    before = {file: file.read_bytes() for file in pki.path.rglob("tls.*") if file.parent.name != "nats"}
    assert pki.complete([AGENT, read_principal("admin.ann")], ("127.0.0.1",), NOW) == [read_principal("admin.ann")]
    assert {file: file.read_bytes() for file in before} == before


def test_only_client_certificates_get_nats_permissions(pki: PkiDirectory) -> None:
    config = json.loads((pki.of(Principal(Role.NATS)) / "nats.conf").read_text())
    users = {each["user"].partition(",")[2] for each in config["authorization"]["users"]}
    assert users == {
        "CN=agent.n1",
        "CN=ipam",
        "CN=identity",
        "CN=policy",
        "CN=recorder",
        "CN=operator",
        "CN=loadbalancer",
        "CN=kubernetes",
        "CN=mesh",
        "CN=hubble",
    }


def test_removed_certificate_holder_loses_nats_permissions(pki: PkiDirectory) -> None:
    shutil.rmtree(pki.of(AGENT))
    assert pki.complete([], (), NOW) == []
    assert "agent.n1" not in (pki.of(Principal(Role.NATS)) / "nats.conf").read_text()


def test_revoked_certificate_holder_has_no_access_until_reissued(pki: PkiDirectory) -> None:
    def users() -> set[str]:
        settings = json.loads((pki.of(Principal(Role.NATS)) / "nats.conf").read_text())
        return {user["user"] for user in settings["authorization"]["users"]}

    before, ipam = users(), Principal(Role.IPAM)
    pki.rotate(NOW)
    assert users() == before
    for _ in range(2):  # the second time after a crash, say
        pki.revoke([AGENT, ipam], NOW)
        assert {user.partition("CN=")[2] for user in before - users()} == {"agent.n1", "ipam"}
        assert {user.partition("CN=")[2] for user in users() - before} == {"ipam"}
    revoked = read_revoked((pki.of(Principal(Role.ETCD)) / "revoked.crl").read_bytes())
    assert len(revoked) == 2 + 2 + 1  # two of each, and one that ipam had meanwhile
    assert pki.holders()[ipam].serial not in revoked
    pki.issue([AGENT], (), NOW)
    assert len(users() - before) == 2


@pytest.mark.parametrize(
    ("name", "reason"), [("nats", "replace the CA"), ("agent.n2", "no certificate was ever issued")]
)
def test_certificate_revocation_is_rejected_if_any_holder_is_not_revocable(
    pki: PkiDirectory, name: str, reason: str
) -> None:
    with pytest.raises(NotRevocable, match=f"{name}: cannot be revoked: .*{reason}"):
        pki.revoke([AGENT, read_principal(name)], NOW)
    assert AGENT in pki.holders()


def test_certificates_stay_trusted_in_every_ca_rotation_step(pki: PkiDirectory) -> None:
    def trusted() -> set[int]:
        pairs = [Credentials(pki.of(holder)).pair() for holder in pki.holders()]
        assert len({pair.authorities for pair in pairs}) == 1
        return {pair.authorities.count(b"BEGIN CERTIFICATE") for pair in pairs}

    def signers() -> set[bytes]:
        return {holder.authority for holder in pki.holders().values()}

    first = signers()
    pki.prepare_authority(NOW)
    assert (trusted(), signers()) == ({2}, first)
    pki.prepare_authority(NOW)  # again, after a crash
    pki.switch_authority(NOW)
    second = signers()
    assert trusted() == {2}
    assert len(second) == 1
    assert second != first
    pki.retire_authority(NOW)
    assert (trusted(), signers()) == ({1}, second)


def test_ca_rotation_steps_must_run_in_order(pki: PkiDirectory) -> None:
    with pytest.raises(WrongPhase, match="there is no new CA"):
        pki.switch_authority(NOW)
    with pytest.raises(WrongPhase, match="there is no previous CA"):
        pki.retire_authority(NOW)
    old = (pki.of(AGENT) / "tls.crt").read_bytes()
    pki.prepare_authority(NOW)
    pki.switch_authority(NOW)
    with pytest.raises(WrongPhase, match="run the step 'retire' first"):
        pki.prepare_authority(NOW)
    (pki.of(AGENT) / "tls.crt").write_bytes(old)  # a backup, say
    with pytest.raises(WrongPhase, match=r"certificates of agent\.n1"):
        pki.retire_authority(NOW)


def test_expired_ca_cannot_sign_until_replaced(pki: PkiDirectory) -> None:
    later = NOW + CA_LIFETIME + timedelta(days=1)
    with pytest.raises(AuthorityExpired, match="expired on 2036-04-28"):
        pki.issue([AGENT], (), later)
    pki.prepare_authority(later)
    pki.switch_authority(later)
    with pytest.raises(NoAuthority):
        PkiDirectory(pki.path / "elsewhere", "test").issue([AGENT], (), NOW)


def test_certificate_renewal_keeps_server_host_names(pki: PkiDirectory) -> None:
    etcd = Principal(Role.ETCD)
    pki.issue([etcd], (), NOW)
    assert pki.holders()[etcd].hosts == ("127.0.0.1",)
    (pki.of(etcd) / "tls.crt").write_text("no certificate")
    with pytest.raises(DamagedCertificate, match=r"etcd/tls\.crt is not a certificate"):
        pki.holders()


def test_pki_commands_report_actions_without_printing_keys(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    where = ["--directory", str(tmp_path / "pki")]
    assert main(["pki", "init", *where, "agent.n1", "--hosts", "nats"]) == 0
    assert main(["pki", "init", *where, "agent.n1"]) == 0
    assert main(["pki", "issue", *where, "admin.ann"]) == 0
    assert main(["pki", "issue", *where, "root"]) == 2
    assert main(["pki", "rotate", *where]) == 0
    assert main(["pki", "rotate", *where, "--authority", "retire"]) == 1
    assert main(["pki", "status", *where]) == 0
    out, told = capsys.readouterr()
    assert "no certificate was missing" in told
    assert "no credentials for 'root': there is no role 'root'" in told
    assert "agent.n1" in out
    assert "PRIVATE" not in out + told
    hosts = PkiDirectory(tmp_path / "pki", "local").holders()[Principal(Role.NATS)].hosts
    assert hosts == ("nats", "127.0.0.1", "localhost")  # kept by rotation


def snapshot(pki: PkiDirectory, *roles: Role) -> dict[Path, bytes]:
    return {file: file.read_bytes() for role in roles for file in pki.of(Principal(role)).iterdir()}


def test_pki_directory_from_before_mesh_support_is_upgraded_without_etcd_restart(pki: PkiDirectory) -> None:
    mesh = Principal(Role.MESH)
    shutil.rmtree(pki.of(mesh))
    assert mesh not in pki.rotate(NOW)
    stolen = pki.holders()[AGENT].serial
    pki.revoke([AGENT], NOW)
    shutil.rmtree(pki.of(mesh))
    before = snapshot(pki, Role.ETCD)
    assert pki.complete((), (), NOW) == [mesh]
    assert snapshot(pki, Role.ETCD) == before
    assert stolen in RevokedSerials(pki.of(mesh))


def test_changing_mesh_peer_credentials_leaves_nats_and_etcd_config_unchanged(pki: PkiDirectory) -> None:
    before, west, serials = snapshot(pki, Role.ETCD, Role.NATS), read_principal("peer.west"), []
    for _ in range(2):
        with pki.issue_to_peer("west", NOW) as given:
            serials.append(read_certificate(given.certificate.encode()).serial)
    assert pki.peers()[west].serial == serials[-1]
    assert not [file for file in pki.path.rglob("*") if file.is_file() and given.key in file.read_text()]
    pki.revoke([west], NOW)
    assert (pki.peers(), snapshot(pki, Role.ETCD, Role.NATS)) == ({}, before)
    pki.revoke([AGENT], NOW)
    assert all(serial in RevokedSerials(pki.of(Principal(Role.MESH))) for serial in serials)


def test_mesh_peer_is_behind_on_ca_rotation_until_it_gets_new_credentials(pki: PkiDirectory) -> None:
    with pki.issue_to_peer("west", NOW):
        pass
    assert pki.outdated_peers() == []
    pki.prepare_authority(NOW)
    with suppress(TimeoutError), pki.issue_to_peer("west", NOW):
        raise TimeoutError
    assert pki.outdated_peers() == [read_principal("peer.west")]
    with pki.issue_to_peer("west", NOW):
        pass
    for step in (pki.switch_authority, pki.retire_authority):
        step(NOW)
        assert pki.outdated_peers() == []


def test_unversioned_pki_directory_gets_format_version_on_next_change(pki: PkiDirectory) -> None:
    (pki.path / "authority/format").unlink()
    authorities = pki.authorities()
    assert main(["--cluster", "test", "pki", "issue", "agent.n2", "--directory", str(pki.path)]) == 0
    assert (int((pki.path / "authority/format").read_text()), pki.authorities()) == (FORMAT_VERSION, authorities)


@pytest.mark.parametrize("words", ["init", "issue agent.n2", "rotate", "revoke agent.n1", "status"])
def test_pki_directory_from_newer_release_is_rejected_without_changes(
    pki: PkiDirectory, words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    (pki.path / "authority/format").write_text("99\n")
    before = {file: file.read_bytes() for file in pki.path.rglob("*") if file.is_file()}
    assert main(["--cluster", "test", "pki", *words.split(), "--directory", str(pki.path)]) == 1
    assert f"the certificate directory {pki.path} has format version 99" in capsys.readouterr().err
    assert {file: file.read_bytes() for file in pki.path.rglob("*") if file.is_file()} == before
