"""``cilia credentials`` with a PKI directory."""

import subprocess
from pathlib import Path

import pytest

from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.principals import Principal, Role
from cilia.runtime.net.identify import identify
from cilia.runtime.pki.directory import PkiDirectory
from tests.unit.cli.commands.fake_cluster import FakeCluster

COMMAND = ("credentials", "--nats", "nats://one", "--cluster", "east", "--name", "bob")


@pytest.fixture(autouse=True)
def pki(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PkiDirectory:
    """A directory whose NATS certificate lacks the loopback names, as release 0.3 made it."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("CILIA_PKI", str(tmp_path / "pki"))
    monkeypatch.setattr("cilia.cli.commands.admin.pki_servers.nats_has_newest", lambda *_: True)
    with monkeypatch.context() as old:
        old.setattr("cilia.runtime.pki.directory.LOOPBACK_HOSTS", ())
        return make_credentials(tmp_path / "pki", "east", "observer.bob", hosts=("nats",))


@pytest.mark.parametrize("embed", [(), ("--embed",)])
def test_shell_gets_private_files_in_a_directory_of_any_name(
    cluster: FakeCluster, tmp_path: Path, embed: tuple[str, ...]
) -> None:
    place = tmp_path / "it's $a b"
    script = cluster.run(*COMMAND, "--admin", "--to", str(place), *embed).out
    shown = subprocess.check_output(
        ("sh", "-c", f"{script}printenv CILIA_NATS_URLS CILIA_TLS CILIA_CLUSTER"), text=True
    )
    assert shown.splitlines() == ["nats://one", str(place), "east"]
    assert str(identify(place)) == "admin.bob"
    assert [each.stat().st_mode & 0o777 for each in (place, *place.iterdir())] == [0o700, 0o600, 0o600, 0o600]


def test_old_nats_certificate_is_renewed_only_once(cluster: FakeCluster, pki: PkiDirectory) -> None:
    found, holders = cluster.run(*COMMAND, "-o", "json").json, pki.holders()
    assert str(identify(Path(found["CILIA_TLS"]))) == "observer.bob"
    assert holders[Principal(Role.NATS)].hosts == ("nats", "127.0.0.1", "localhost")
    assert (cluster.run(*COMMAND, "-o", "json").json, pki.holders()) == (found, holders)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--name ../x", "not a valid name"),
        ("--cluster k8s", "--name bob"),
        ("", "authority of these servers is unknown"),
    ],
)
def test_invalid_choices_print_no_variables(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, words: str, said: str
) -> None:
    monkeypatch.delenv("CILIA_PKI")
    run = cluster.run(*COMMAND, *words.split())
    assert (run.code, run.out) == (2, "")
    assert said in run.err
