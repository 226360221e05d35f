"""Tests how commands get access to a Cilia installation in Kubernetes."""

import base64
from collections.abc import Callable
from pathlib import Path

import pytest

from cilia.cli.commands.kubernetes.access import open_access
from tests.unit.cli.commands.fake_cluster import Run
from tests.unit.cli.commands.kubernetes.conftest import Kubernetes


def test_cli_keeps_credentials_from_kubernetes_in_private_temporary_files(kubernetes: Kubernetes) -> None:
    files = {"ca.crt": "a", "tls.crt": "b", "tls.key": "c", "cluster": "one", "nats": "nats://x,nats://y"}
    kubernetes.secrets["cilia-admin"] = {name: base64.b64encode(text.encode()).decode() for name, text in files.items()}
    with open_access("k8s") as (cluster, urls, directory):
        assert (cluster, urls, (directory / "tls.key").read_text()) == ("one", ("nats://x", "nats://y"), "c")
        assert directory.stat().st_mode & 0o077 == 0
    assert not directory.exists()


def test_only_cilia_status_falls_back_to_kubeconfig_when_no_cluster_is_selected(
    cilia: Callable[..., Run], kubernetes: Kubernetes, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("cilia.cli.localcluster.discovery.STATE_DIRECTORY", tmp_path)
    cilia("status")
    monkeypatch.setenv("KUBECONFIG", __file__)
    cilia("node", "delete", "a")
    assert not kubernetes.commands
    run = cilia("status")
    assert (run.code, 'secrets "cilia-admin" not found' in run.out) == (3, True)


@pytest.mark.parametrize(("secret", "options"), [("cilia-observer", ()), ("cilia-admin", ("--admin",))])
def test_cilia_credentials_reads_the_secret_of_the_role(
    cilia: Callable[..., Run], kubernetes: Kubernetes, tmp_path: Path, secret: str, options: tuple[str, ...]
) -> None:
    files = {"ca.crt": "a", "tls.crt": "b", "tls.key": "c", "cluster": "one", "nats": "nats://x,nats://y"}
    kubernetes.secrets[secret] = {name: base64.b64encode(text.encode()).decode() for name, text in files.items()}
    run = cilia("credentials", "--cluster", "k8s", "--to", str(tmp_path), "-o", "json", *options)
    assert run.json == {"CILIA_NATS_URLS": files["nats"], "CILIA_CLUSTER": "one", "CILIA_TLS": str(tmp_path)}
    assert (tmp_path / "tls.key").read_text() == "c"
