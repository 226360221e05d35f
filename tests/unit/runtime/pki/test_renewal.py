"""Tests the renewal of a PKI directory and of its copies, with backdated certificates."""

import asyncio
import os
import shutil
import threading
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from cilia.cli.commands.cli import build_parser
from cilia.contracts.principals import Principal, Role
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY, KeyPair
from cilia.runtime.pki.authority import CA_LIFETIME, LIFETIME, expiry, extend, issue, make_authority, read_revoked
from cilia.runtime.pki.client import copied_certificates, renew_copy
from cilia.runtime.pki.directory import CRL_FILE, PkiDirectory
from cilia.runtime.pki.errors import NotRenewed
from cilia.runtime.pki.issuer import run_issuer
from cilia.runtime.pki.renewal import choose_newer, holder_of, is_overdue, is_signed_by
from cilia.runtime.pki.renewer import renew_due, renew_shown
from cilia.runtime.pki.secret import begin_step, peer_entry, renew_peer
from laboratory.programs.servers import free_port
from laboratory.wait import wait_until
from tests.services.kubernetes.issuers import listens

NOW, DAY = datetime.now(UTC), timedelta(days=1)
AGENT, WEST = Principal(Role.AGENT, "node1"), Principal(Role.PEER, "west")


def create(path: Path, age: timedelta) -> PkiDirectory:
    directory = PkiDirectory(path, "east")
    directory.complete([AGENT], ["10.0.0.1"], NOW - age)
    with directory.issue_to_peer("west", NOW - age):
        return directory


def contents(path: Path) -> dict[str, bytes]:
    return {str(file.relative_to(path)): file.read_bytes() for file in path.rglob("*") if file.is_file()}


def changed(before: dict[str, bytes], path: Path) -> set[str]:
    return {name for name, data in contents(path).items() if before.get(name) != data}


@pytest.fixture
def expired(tmp_path: Path) -> PkiDirectory:
    """A cluster that was off for more than a year. ``machine`` has copies of its credentials."""
    directory = create(tmp_path / "pki", 400 * DAY)
    shutil.copytree(directory.path, tmp_path / "machine", ignore=shutil.ignore_patterns("authority"))
    return directory


@pytest.fixture
async def issuer(expired: PkiDirectory, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[str]:
    monkeypatch.setattr("cilia.runtime.pki.issuer.CHECK_SECONDS", 0.05)
    address = f"127.0.0.1:{free_port()}"
    running = asyncio.create_task(run_issuer(expired, address))
    await wait_until(lambda: listens(address))
    yield address
    await cancel_all(running)


def test_directory_renews_nothing_in_the_first_half_of_the_lifetime(tmp_path: Path) -> None:
    directory = create(tmp_path, 182 * DAY)
    before = contents(tmp_path)
    assert (renew_due(directory, NOW, pytest.fail), changed(before, tmp_path)) == ([], set())


def test_directory_renews_every_certificate_and_changes_no_key_permission_or_authority(tmp_path: Path) -> None:
    directory = create(tmp_path, 183 * DAY)
    before, holders = contents(tmp_path), directory.holders() | directory.peers()
    assert set(renew_due(directory, NOW, pytest.fail)) == set(holders)
    leaves = {f"{each}/tls.crt" for each in directory.holders()} | {"authority/peers/peer.west/tls.crt"}
    leaves |= {"etcd/peers-tls.crt", "nats/peers-tls.crt"}
    assert changed(before, tmp_path) == leaves | {"authority/issued"}
    assert all(expiry((tmp_path / each).read_bytes()) > NOW + LIFETIME - DAY for each in leaves)
    for principal, holder in (directory.holders() | directory.peers()).items():
        assert (holder.hosts, holder.generation) == (holders[principal].hosts, holders[principal].generation)
    for place, prefix in (("agent.node1", ""), ("etcd", "peers-"), ("nats", "peers-")):
        pair = KeyPair(*((tmp_path / place / (prefix + name)).read_bytes() for name in (CA_FILE, CERTIFICATE, KEY)))
        assert pair.context()
        assert is_signed_by(pair.certificate, pair.authorities)


def test_no_certificate_comes_near_its_end_until_the_authority_does(tmp_path: Path) -> None:
    directory = create(tmp_path, timedelta())
    for days in range(0, (CA_LIFETIME - LIFETIME).days, 100):
        renew_due(directory, now := NOW + days * DAY, pytest.fail)
        assert not any(is_overdue(file.read_bytes(), now) for file in copied_certificates(tmp_path))
    assert renew_due(directory, NOW + CA_LIFETIME - DAY, pytest.fail)
    assert renew_due(directory, NOW + CA_LIFETIME - DAY, pytest.fail) == []


def test_damaged_certificate_is_reported_and_does_not_hold_up_the_others(expired: PkiDirectory) -> None:
    (expired.of(AGENT) / CERTIFICATE).write_text("damaged")
    failures: list[str] = []
    assert Principal(Role.NATS) in renew_due(expired, NOW, failures.append)
    assert [str(expired.of(AGENT)) in each for each in failures] == [True]


def test_revocation_covers_renewed_certificates(expired: PkiDirectory) -> None:
    renew_due(expired, NOW, pytest.fail)
    policy = Principal(Role.POLICY)
    serial = expired.holders()[policy].serial
    renew_due(expired, NOW + 200 * DAY, pytest.fail)
    expired.revoke([policy], NOW)
    assert serial in read_revoked((expired.of(Principal(Role.ETCD)) / CRL_FILE).read_bytes())


def test_renewal_waits_for_a_revocation_in_progress(expired: PkiDirectory) -> None:
    renewing = threading.Thread(target=renew_due, args=(PkiDirectory(expired.path, "east"), NOW, pytest.fail))
    with expired.lock():
        renewing.start()
        renewing.join(0.3)
        assert renewing.is_alive()
        expired.revoke([AGENT], NOW)
    renewing.join()
    assert AGENT not in expired.holders()


async def test_machine_renews_expired_certificates_and_keeps_keys_and_owners(issuer: str, tmp_path: Path) -> None:
    machine = tmp_path / "machine"
    os.chown(machine / "etcd" / CERTIFICATE, 1234, 567)
    before = contents(machine)
    arguments = build_parser().parse_args(["pki", "renew", f"--directory={machine}", f"--issuer={issuer}"])
    assert await asyncio.to_thread(arguments.run, arguments) == 0
    assert changed(before, machine) == {name for name in before if name.endswith(CERTIFICATE)}
    assert all(expiry(file.read_bytes()) > NOW + LIFETIME - DAY for file in copied_certificates(machine))
    assert contents(machine).items() <= contents(tmp_path / "pki").items()
    stored = (machine / "etcd" / CERTIFICATE).stat()
    assert (stored.st_uid, stored.st_gid, stored.st_mode & 0o777) == (1234, 567, 0o600)
    assert not await asyncio.to_thread(renew_copy, issuer, machine / "etcd" / CERTIFICATE)


async def test_running_issuer_renews_a_certificate_that_becomes_due(issuer: str, expired: PkiDirectory) -> None:
    expired.issue([AGENT], (), datetime.now(UTC) - LIFETIME / 2 + timedelta(seconds=2))
    await wait_until(lambda: expired.holders()[AGENT].expires > NOW + LIFETIME - DAY)


@pytest.mark.parametrize("steps", [("revoke",), ("issue",), ("revoke", "issue")])
async def test_revoked_or_replaced_key_is_not_renewed_but_the_others_are(
    issuer: str, expired: PkiDirectory, tmp_path: Path, steps: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    machine = tmp_path / "machine"
    if "revoke" in steps:
        expired.revoke([AGENT], NOW)
    if "issue" in steps:
        expired.issue([AGENT], (), NOW)
    before = contents(machine)
    arguments = build_parser().parse_args(["pki", "renew", f"--directory={machine}", f"--issuer={issuer}"])
    assert await asyncio.to_thread(arguments.run, arguments) == 1
    assert "this certificate of agent.node1 was revoked or replaced" in capsys.readouterr().err
    assert changed(before, machine) & {"agent.node1/tls.crt", "policy/tls.crt"} == {"policy/tls.crt"}


async def test_machine_does_not_accept_the_issuer_of_another_cluster(issuer: str, tmp_path: Path) -> None:
    other = create(tmp_path / "other", 200 * DAY)
    with pytest.raises(Unavailable, match="certificate verify failed"):
        await asyncio.to_thread(renew_copy, issuer, other.of(AGENT) / CERTIFICATE)


def test_issuer_refuses_garbage_and_foreign_certificates(expired: PkiDirectory) -> None:
    foreign = make_authority("other", NOW)
    for shown in (b"", b"garbage", foreign.certificate, issue(foreign, AGENT, (), NOW).certificate):
        with pytest.raises(NotRenewed):
            renew_shown(expired, shown, NOW)


def test_holder_accepts_only_a_later_trusted_certificate_for_its_own_key() -> None:
    ours, other = make_authority("cilia one", NOW), make_authority("cilia one", NOW)
    held = issue(ours, AGENT, (), NOW).certificate
    later, earlier = (extend(ours, held, NOW + days * DAY) for days in (1, -1))
    assert [choose_newer(held, each, ours.certificate) for each in (later, earlier)] == [later, held]
    for offered in (b"", issue(ours, AGENT, (), NOW + DAY).certificate, extend(other, held, NOW + DAY)):
        with pytest.raises(ValueError, match="not a trusted certificate"):
            choose_newer(held, offered, ours.certificate)


@pytest.mark.parametrize(
    ("name", "days", "wanted"), [("cilia a", 184, False), ("cilia a", 187, True), ("b", 300, False)]
)
def test_certificate_is_overdue_days_after_cilia_should_have_renewed_it(name: str, days: int, wanted: bool) -> None:
    assert is_overdue(issue(make_authority(name, NOW), AGENT, (), NOW).certificate, NOW + days * DAY) is wanted


def test_kubernetes_renews_only_the_latest_certificate_of_a_remote_cluster() -> None:
    authority = make_authority("cilia east cluster", NOW - 400 * DAY)
    keys = {
        f"{name}.{part}": data
        for name in ("cluster", "peers")
        for part, data in (("crt", authority.certificate), ("key", authority.key))
    }
    old, new = (issue(authority, WEST, (), NOW - 400 * DAY).certificate for _ in range(2))
    for known in (keys, keys | {peer_entry(WEST): old}):  # release 0.4 recorded no certificate
        renewed = renew_peer(known, old, NOW)
        assert choose_newer(old, renewed, authority.certificate) == renewed == renew_peer(known, renewed, NOW) != old
        assert holder_of(renewed)
    refusing = [keys | {peer_entry(WEST): entry} for entry in (new, b"revoked")]
    for known in (*refusing, begin_step({**begin_step(keys, "prepare", NOW), "pending": b""}, "switch", NOW)):
        with pytest.raises(NotRenewed):
            renew_peer(known, old, NOW)
    with pytest.raises(NotRenewed):
        renew_peer(keys, issue(authority, AGENT, (), NOW - 400 * DAY).certificate, NOW)
