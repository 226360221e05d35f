"""The guide's example works as it is pasted, and a node without Envoy says what to install."""

import pytest

from tests.cluster.test_documentation import blocks, paste
from tools.tree import ROOT

pytestmark = pytest.mark.cluster
EXAMPLE = blocks((ROOT / "docs/guides/http.md").read_text(), "sh")[0]


def test_documented_http_policy_allows_one_request_and_denies_the_other(envoy, tmp_path):
    shown = paste(f"cd {tmp_path}; PATH=$PATH:{envoy.parent}", EXAMPLE)
    assert "our products" in shown
    assert "Access denied" in shown


def test_http_policy_is_rejected_without_envoy(tmp_path):
    up_to_policy = EXAMPLE.partition("\nEOF\n")[0].replace("cilia policy apply", "! cilia policy apply")
    shown = paste(f"cd {tmp_path}; export CILIA_PROXY_ENVOY=missing", up_to_policy, "EOF", "cilia cluster down")
    assert "install envoy" in " ".join(shown.lower().split())
