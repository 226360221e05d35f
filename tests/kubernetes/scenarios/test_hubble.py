"""Hubble's pods, reached through the API server: the web page and the Service ``hubble-relay``."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.runtime.net.netns import inside
from laboratory.hubble_client import open_client
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.wait import block_until
from tests.cluster.hubble.test_web import ask
from tests.kubernetes.scenarios.installation import NAMESPACE, Installation
from tests.kubernetes.scenarios.manifests import container, controller, manifest, pod_spec
from tests.kubernetes.scenarios.shop import Shop
from tools.tree import ROOT

pytestmark = pytest.mark.timeout(900)


@contextmanager
def first_line_of(cluster: KubernetesCluster, *command: str) -> Iterator[str]:
    """Run a command during the block, and end it as Ctrl-C does."""
    options = {"env": cluster.environment, "stdout": subprocess.PIPE, "text": True, "start_new_session": True}
    with subprocess.Popen([*cluster.enter, "env", "--default-signal=INT", *command], **options) as process:
        try:
            yield process.stdout.readline().strip()
        finally:
            os.killpg(process.pid, signal.SIGINT)


def test_hubble_ui_port_forward_shows_drops_and_requires_token(cluster: KubernetesCluster, shop: Shop) -> None:
    drops = "flows?" + urlencode({"filter": f"--drops --from-workload {shop.namespace.name}/stranger --port 8080"})
    ui = ("cilia", "--cluster", "k8s", "ui", "--port")
    with first_line_of(cluster, *ui, "0") as link:
        with inside(netns_path(cluster.layout.hub)):
            (drop,) = block_until(lambda: ask(link, drops)["links"])
            assert drop["destination"] == f"{shop.namespace.name}/web"
            with pytest.raises(HTTPError, match="401") as refusal:
                ask(f"{link}-wrong", "cluster")
            refusal.value.close()
        second = cluster.attempt(*ui, port := str(urlsplit(link).port))
        assert (second.returncode, second.stdout, port in second.stderr) == (1, "", True), second.stderr


def test_a_port_forward_to_hubble_relay_serves_flows_only_with_a_certificate(
    installation: Installation, shop: Shop, tmp_path: Path
) -> None:
    cluster, tls = installation.cluster, installation.unpack_secret("cilia-observer", tmp_path)
    port = installation.get("service", "hubble-relay")["spec"]["ports"][0]["port"]
    with first_line_of(cluster, "kubectl", "-n", NAMESPACE, "port-forward", "service/hubble-relay", f":{port}") as line:
        client = (sys.executable, "-m", __name__, line.split()[2], str(tls))
        assert f"{shop.namespace.name}/stranger" in cluster.run(*client, "observer").split()
        assert "a client certificate is required" in cluster.attempt(*client, "anonymous").stderr


@pytest.mark.skipif(not shutil.which("hubble"), reason="Cilium's client 'hubble' is not on PATH")
def test_documented_hubble_cli_commands_work(installation: Installation, shop: Shop, tmp_path: Path) -> None:
    section = (ROOT / "docs/guides/hubble.md").read_text().partition("## The hubble client")[2].partition("\n##")[0]
    try:
        for script in section.split("```")[1::2]:
            printed = installation.cluster.run("env", f"--chdir={tmp_path}", "sh", "-ec", script)
            assert f"{shop.namespace.name}/stranger" in printed
    finally:
        settings = "services.hubble.settings"
        installation.cluster.cilia("upgrade", f"--set={settings}.api_listen=0.0.0.0:4245,{settings}.api_tls=/tls")


def test_exported_hubble_flows_of_remote_node_include_pod_workload(installation: Installation, shop: Shop) -> None:
    cluster, namespace = installation.cluster, shop.namespace
    script = f"trap exit TERM; while sleep 1; do timeout 1 wget -qO- {shop.address}; done"
    spec = pod_spec("node1", containers=[container("client", script)])
    job = controller("Job", "report", spec | {"restartPolicy": "Never"})
    namespace.apply(
        manifest("CronJob", "report", {"schedule": "* * * * *", "jobTemplate": {"spec": job["spec"]}}),
        controller("Deployment", "api", spec),
        manifest("Pod", "web-https", spec),
    )
    cluster.cilia("upgrade", "--wait", "--set=hubbleExport.enabled=true")

    def workloads() -> set[str]:
        lines = cluster.node("node2").run("cat", "/var/log/cilia/events.log").split("\n")[:-1]
        sources = (each["flow"]["source"] for each in map(json.loads, lines) if "flow" in each)
        return {f"{each.get('kind')}/{each['name']}" for source in sources for each in source.get("workloads", ())}

    try:
        block_until(lambda: workloads() >= {"CronJob/report", "Deployment/api", "Pod/web-https"}, seconds=120)
    finally:
        cluster.cilia("upgrade", "--wait", "--set=hubbleExport.enabled=false")


async def print_dropped_sources(target: str, tls: str, user: str) -> None:
    """Runs in a process of its own, because gRPC's threads must be in the hub's namespace."""
    async with open_client(target, Path(tls), anonymous=user == "anonymous") as client:
        for flow in await client.flows(number=100, whitelist=[{"verdict": ["DROPPED"]}]):
            print(f"{flow['source'].get('namespace')}/{flow['source'].get('pod_name')}")


if __name__ == "__main__":
    asyncio.run(print_dropped_sources(*sys.argv[1:]))
