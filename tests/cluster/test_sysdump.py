"""Tests that ``cilia sysdump`` collects diagnostics, lists missing parts and includes no
secrets.
"""

import io
import json
import shlex
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.pool import Configuration
from tests.unit.model.balancing.texts import service

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
ALTERS_CLUSTER = True

CANARY = "c4n4ry"
ANNOTATED = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: web, namespace: shop, annotations: {{copy: "{CANARY}-annotation"}}}}
spec: {{endpointSelector: {{matchLabels: {{app: web}}}}, ingress: [{{}}]}}
"""
CLUSTER_CONFIG = Configuration(nodes=2, secure=True)


def dump(policies: Policies, path: Path, *options: str) -> dict[str, str]:
    """Return the files of an archive by name, and what was said."""
    run = policies.cilia("sysdump", "--file", str(path), *options)
    assert (run.returncode, run.stdout) == (0, f"{path}\n"), run.stderr
    assert path.stat().st_mode & 0o777 == 0o600
    with tarfile.open(path) as archive:
        found = {entry.name.partition("/")[2]: archive.extractfile(entry) for entry in archive.getmembers()}
        return {name: opened.read().decode() for name, opened in found.items() if opened} | {"stderr": run.stderr}


def test_sysdump_is_complete_and_contains_no_secrets(cluster: LocalCluster, policies: Policies, tmp_path: Path) -> None:
    cluster.pod("node1", "shop", "web", {"app": "web"})
    policies.apply(ANNOTATED)
    exposed = service("selector: {app: web}", f"note: {CANARY}-service")
    assert policies.cilia("service", "apply", "-f", "-", "-n", "shop", text=exposed).returncode == 0
    settings = {"telemetry-otlp-endpoint": f"http://ann:{CANARY}-url@127.0.0.1:1/{CANARY}-path"}
    cluster.kill("agent/node1")
    cluster.start("agent/node1", settings=settings, prefix=("env", f"CILIA_BOOTSTRAP_TOKEN={CANARY}-environment"))
    cluster.restart("service/policy-1", settings={"etcd-password": f"{CANARY}-argument"})
    with cluster.layout.log("agent/node1").open("a") as log:
        log.write(f"nats: bootstrap_token={CANARY}-log\n")
    files = dump(policies, tmp_path / "all.tar.gz")
    assert policies.cilia("service", "delete", "shop/web").returncode == 0
    assert files["failures.txt"] == "", files["failures.txt"]
    everything = "\n".join(files.values())
    assert CANARY not in everything
    keys = [path.read_text() for path in cluster.layout.credentials.rglob("*.key")]
    assert keys
    assert not [key for key in keys if max(key.splitlines(), key=len) in everything]
    assert json.loads(files["tables/policies.json"])[0]["key"] == "CiliumNetworkPolicy/shop/web"
    assert json.loads(files["tables/services.json"])[0]["key"] == "shop/web"
    assert json.loads(files["tables/backends.json"])[0]["pod"] == "web"
    assert "records" in files["nodes/node1/fqdn.json"]
    assert "10.244." in files["nodes/node1/maps/cilia_endpoints.json"]
    assert json.loads(files["nodes/node1/process.json"])["settings"]["nats.urls"] == cluster.layout.nats
    assert "cilia_leading" in files["services/policy/policy-1/metrics.txt"]
    assert "registered" in files["nodes/node2/log.txt"]
    assert "machine/etcd.log" in files


def test_sysdump_writes_to_stdout_unless_it_is_terminal(cluster: LocalCluster) -> None:
    command = [
        sys.executable,
        "-m",
        "cilia.cli.commands.cli",
        "--cluster",
        cluster.layout.name,
        "sysdump",
        "--file",
        "-",
    ]
    written = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(written)) as archive:
        assert {"node1", "node2"} <= {name.split("/")[2] for name in archive.getnames() if "/nodes/" in name}
    on_terminal = ["script", "--quiet", "--return", "--command", shlex.join(command), "/dev/null"]
    refused = subprocess.run(on_terminal, capture_output=True, text=True, check=False)
    assert refused.returncode == 1
    assert "standard output is a terminal" in refused.stdout


def test_sysdump_lists_dead_components_without_blocking(
    cluster: LocalCluster, policies: Policies, tmp_path: Path
) -> None:
    cluster.freeze("agent/node2")
    cluster.kill("service/recorder-1")
    try:
        files = dump(policies, tmp_path / "some.tar.gz", "--timeout", "20")
    finally:
        cluster.thaw("agent/node2")
    assert {line.partition(":")[0] for line in files["failures.txt"].splitlines()} == {
        "nodes/node2",
        "services/recorder",
    }
    assert "missing: nodes/node2: " in files["stderr"]
    assert "nodes/node1/maps/cilia_policy.json" in files


def test_sysdump_without_nats_collects_local_files(cluster: LocalCluster, policies: Policies, tmp_path: Path) -> None:
    cluster.kill("nats")
    try:
        files = dump(policies, tmp_path / "none.tar.gz", "--timeout", "3")
    finally:
        cluster.start("nats")
    assert files["failures.txt"].startswith("cluster: bus is unavailable")
    assert "machine/agent-node1.log" in files
