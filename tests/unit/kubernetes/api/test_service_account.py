"""Tests the credentials that a pod gets from its service account."""

import subprocess
import sys
from datetime import UTC, datetime

import pytest

from cilia.runtime.errors import BadConfig
from cilia.runtime.pki.authority import make_authority
from services.kubernetes.api import credentials
from services.kubernetes.api.config import ApiConfig


async def test_service_account_gives_token_authority_and_cluster_ip(monkeypatch, tmp_path):
    monkeypatch.setattr(credentials, "ACCOUNT_DIRECTORY", tmp_path)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "fd00:96::1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    (tmp_path / "token").write_text("secret\n")
    (tmp_path / "ca.crt").write_bytes(make_authority("test", datetime.now(UTC)).certificate)
    found = await credentials.read_credentials(ApiConfig())
    assert (found.servers, found.headers) == (("https://[fd00:96::1]:443",), {"Authorization": "Bearer secret"})
    assert len(found.tls.get_ca_certs()) == 1
    (tmp_path / "token").write_text("")
    with pytest.raises(BadConfig, match="token is empty"):
        await credentials.read_credentials(ApiConfig())


def test_pods_do_not_load_the_kubeconfig_library(monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    imports = "import sys, services.kubernetes.__main__, services.kubernetes.manager.__main__"
    assert "lightkube" not in subprocess.check_output(
        [sys.executable, "-c", f"{imports}; print(*sys.modules)"], text=True
    )
