"""Scrapes a cluster's metrics, directly or with a real Prometheus in the control plane's
namespace.
"""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener

import yaml
from prometheus_client.metrics_core import Metric
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import HUB_ADDRESS
from cilia.cli.localcluster.processes import AGENT_METRICS_PORT, FIRST_HEALTH_PORT, HUBBLE_METRICS_PORT, SERVICES
from tests.unit.deploy.monitoring import ALERTS

PORTS = {service: FIRST_HEALTH_PORT + number for number, service in enumerate(SERVICES)} | {
    "hubble": HUBBLE_METRICS_PORT
}
PLACES = ("agent", *PORTS)
LISTEN = f"{HUB_ADDRESS}:9090"


def scrape(cluster: LocalCluster, place: str) -> dict[str, Metric]:
    """Return the metrics of a service, or of the first node's agent, read by the strict parser."""
    agent = f"{cluster.state.nodes[0].ipv4}:{AGENT_METRICS_PORT}"
    text = _get(cluster, (agent if place == "agent" else f"{HUB_ADDRESS}:{PORTS[place]}") + "/metrics")
    families = text_string_to_metric_families(text)  # type: ignore[no-untyped-call]
    return {family.name + "_total" * (family.type == "counter"): family for family in families}


def total(cluster: LocalCluster, name: str, **labels: str) -> float:
    """Return the sum of that agent's series that have some labels."""
    return sum(each.value for each in scrape(cluster, "agent")[name].samples if labels.items() <= each.labels.items())


@contextmanager
def run_prometheus(cluster: LocalCluster, room: Path) -> Iterator[None]:
    """Run Prometheus, if it is installed, with the configuration of deploy at a faster pace."""
    if not shutil.which("prometheus"):
        yield
        return
    text = ALERTS.with_name("prometheus.yaml").read_text().replace("hub:", f"{HUB_ADDRESS}:")
    for node in cluster.state.nodes:
        text = text.replace(f"{node.name}:", f"{node.ipv4}:")
    ours = {"global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": [str(ALERTS)]}
    (room / "prometheus.yaml").write_text(yaml.safe_dump(yaml.safe_load(text) | ours))
    flags = ("--config.file=prometheus.yaml", "--storage.tsdb.path=data", "--enable-feature=exemplar-storage")
    with cluster.entered():
        server = subprocess.Popen(["prometheus", *flags, f"--web.listen-address={LISTEN}"], cwd=room)
    try:
        yield
    finally:
        server.kill()
        server.wait()


def ask(cluster: LocalCluster, call: str, query: str) -> Any:
    """Return the result of a query to Prometheus; None if it gives none."""
    try:
        data = json.loads(_get(cluster, f"{LISTEN}/api/v1/{call}?{urlencode({'query': query})}"))["data"]
    except URLError:
        return None
    return data["result"] if call == "query" else data


def _get(cluster: LocalCluster, address: str) -> str:
    request = Request(f"http://{address}", headers={"Accept": "application/openmetrics-text, */*;q=0.1"})
    with cluster.entered(), build_opener(ProxyHandler({})).open(request, timeout=30) as answer:
        return str(answer.read().decode())
