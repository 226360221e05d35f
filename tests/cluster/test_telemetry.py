"""Tests a cluster's metrics, flows and traces, as Prometheus and an OTLP collector receive them."""

import os
import socket
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import promql_parser as promql
import pytest

from cilia.cli.localcluster.layout import HUB_ADDRESS
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.agent import AgentStatus
from cilia.contracts.messages import Empty
from cilia.flows.hubble.metric_options import CONTEXT_LABELS
from laboratory.balancing.control import Services
from laboratory.bgp.manifests import cluster_config, peer_config
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.wait import block_until
from tests.cluster.commands.shell import pings
from tests.cluster.hubble.lookups import look_up
from tests.cluster.prometheus import PLACES, ask, run_prometheus, scrape, total
from tests.fakes.collector import Collector, Span, attributes
from tests.unit.deploy.monitoring import QUERIES, RULES, documented

pytestmark = pytest.mark.cluster

PORT = 4318
URL = f"http://{HUB_ADDRESS}:{PORT}"
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEndpoints: [{matchLabels: {app: client}}]}]
"""
AGENTS = {
    "flow-metrics-context": ",".join(CONTEXT_LABELS),
    "flow-metrics-sweep-seconds": "0.2",
    "hubble-export-file-path": "events.log",
    "telemetry-metrics-seconds": "2",
}
HUBBLE = {"otlp-endpoint": URL, "otlp-filter-verdicts": "dropped"}


@pytest.fixture(scope="module")
def traced(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LocalCluster, Collector]]:
    """A cluster with a collector and Prometheus in its hub, and traffic allowed and denied."""
    room = tmp_path_factory.mktemp("telemetry")
    hubble = {**HUBBLE, "history-directory": str(room / "history")}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OTEL_BSP_SCHEDULE_DELAY", "200")
        cluster = LocalCluster.up(f"traced-{os.getpid()}", nodes=2, otlp=URL, agent_settings=AGENTS, hubble=hubble)
    try:
        with cluster.entered():
            collector = Collector((str(HUB_ADDRESS), PORT))
        with collector, run_prometheus(cluster, room):
            Services(cluster).apply(cluster_config(), peer_config(bfd="true"))
            db = cluster.pod("node1", "shop", "db", {"app": "db"})
            client = cluster.pod("node2", "shop", "client", {"app": "client"})
            Policies(cluster).apply(POLICY.replace("web", "db"))
            with db.listen(80), client.open_socket(socket.SOCK_STREAM) as connection:
                connection.settimeout(30)
                connection.connect((db.ipv4, 80))
            resolver = cluster.pod("node1", "lab", "resolver", {"app": "resolver"})
            assert pings(resolver, client.ipv4)
            assert pings(resolver, str(HUB_ADDRESS))
            look_up(cluster.pod("node1", "lab", "browser", {"app": "browser"}), resolver, "www.test", "192.0.2.7")
            knock(cluster.pod("node2", "lab", "intruder", {"app": "intruder"}), db, 1, 2, 3)
            block_until(lambda: total(cluster, "hubble_drop_total", source_pod="intruder") == 3)
            yield cluster, collector
            cluster.down()  # while the collector takes their last spans
    finally:
        cluster.down()


def knock(sender: Pod, receiver: Pod, *ports: int) -> None:
    with sender.open_socket(socket.SOCK_DGRAM) as opened:
        for port in ports:
            opened.sendto(bytes(58), (receiver.ipv4, port))


def test_policy_apply_produces_one_otlp_trace_spanning_all_agents(traced: tuple[LocalCluster, Collector]) -> None:
    cluster, collector = traced
    cluster.pod("node2", "shop", "web1", {"app": "web"})
    cluster.pod("node1", "shop", "web2", {"app": "web"})
    run = Policies(cluster).cilia("policy", "apply", "-f", "-", "--wait", "--otlp", URL, text=POLICY)
    assert run.returncode == 0, run.stderr

    def trace() -> list[Span]:
        root = [each for each in collector.spans if each[:2] == ("cilia-cli", "policy apply")]
        return [each for each in collector.spans if root and each[2] == root[0][2]]

    expected = [
        ("cilia-agent", "realise"),
        ("cilia-agent", "realise"),
        ("cilia-cli", "policy apply"),
        ("cilia-policy", "apply"),
    ]
    block_until(lambda: sorted(each[:2] for each in trace() if each[:2] in expected) == expected)
    ids = {each[3] for each in trace()}
    assert [each for each in trace() if each[4] and each[4] not in ids] == []

    def exemplars(place: str, name: str) -> list[str]:
        return [each.exemplar.labels["trace_id"] for each in scrape(cluster, place)[name].samples if each.exemplar]

    assert trace()[0].trace_id.hex() in exemplars("agent", "cilium_policy_implementation_delay")
    block_until(lambda: trace()[0].trace_id.hex() in exemplars("policy", "cilia_policy_propagation_seconds"))


def test_policy_deletion_produces_one_otlp_trace(traced: tuple[LocalCluster, Collector]) -> None:
    cluster, collector = traced
    policies = Policies(cluster)
    policies.apply(POLICY)
    run = policies.cilia("policy", "delete", "shop/web", "--wait", "--otlp", URL)
    assert run.returncode == 0, run.stderr
    expected = {("cilia-cli", "policy delete"), ("cilia-policy", "delete"), ("cilia-agent", "realise")}

    def is_complete() -> bool:
        root = [each for each in collector.spans if each[:2] == ("cilia-cli", "policy delete")]
        return bool(root) and {each[:2] for each in collector.spans if each[2] == root[0][2]} >= expected

    block_until(is_complete)


@pytest.mark.parametrize("place", PLACES)
def test_metric_names_types_labels_and_cardinality_match_docs(
    traced: tuple[LocalCluster, Collector], place: str
) -> None:
    families = scrape(traced[0], place)
    exposed = {
        name: (family.type, {label for each in family.samples for label in each.labels} - {"le"})
        for name, family in families.items()
    }
    if place == "agent":  # the world is no pod
        exposed["hubble_flows_to_world_total"][1].update(each for each in CONTEXT_LABELS if "destination" in each)
        for name, (kind, _) in documented("agent, with HTTP rules").items():  # tests/cluster/http has samples
            assert exposed.pop(name) == (kind, set())
    assert exposed == documented(place, f"{place}, with history", f"{place}, with the export", "every process")
    fixed = [family for name, family in families.items() if not name.startswith(("hubble_", "cilium_drop"))]
    assert sum(len(family.samples) for family in fixed) < (284 if place == "agent" else 100)


def test_metric_counters_match_sent_traffic(traced: tuple[LocalCluster, Collector]) -> None:
    cluster, collector = traced
    count = partial(total, cluster, destination_pod="db")
    assert count("hubble_drop_total", reason="POLICY_DENIED", protocol="UDP", source_namespace="lab") == 3
    assert count("hubble_policy_verdicts_total", direction="ingress", action="dropped") == 3
    assert count("hubble_policy_verdicts_total", direction="ingress", action="forwarded", source_pod="client") == 1
    assert count("hubble_tcp_flags_total", flag="SYN", family="IPv4") == 1
    denied = partial(total, cluster, reason="Policy denied", direction="INGRESS")
    block_until(lambda: denied("cilium_drop_bytes_total") == 100 * denied("cilium_drop_count_total") >= 300)
    assert total(cluster, "cilium_policy_max_revision") > 0
    block_until(lambda: "hubble_drop" in collector.metrics.get("node1", ()))


def test_metric_series_are_removed_for_deleted_pod_and_kept_for_idle_pod(
    traced: tuple[LocalCluster, Collector],
) -> None:
    cluster, _ = traced
    job, queue = cluster.pod("node2", "lab", "job", {"app": "job"}), cluster.pod("node1", "lab", "queue", {"app": "q"})
    knock(job, queue, 9)
    knock(queue, job, 9)
    flows = partial(total, cluster, "hubble_flows_processed_total")
    block_until(lambda: flows(source_pod="job") and flows(destination_pod="job"))
    job.delete()
    block_until(lambda: not flows(source_pod="job") and not flows(destination_pod="job"))
    assert total(cluster, "hubble_drop_total", source_pod="intruder") == 3


def test_otlp_collector_gets_only_flows_matching_export_filter(traced: tuple[LocalCluster, Collector]) -> None:
    cluster, collector = traced
    thief, vault = (
        cluster.pod("node2", "lab", "thief", {"app": "t"}),
        cluster.pod("node1", "shop", "vault", {"app": "db"}),
    )

    def exported() -> list[dict[str, object]]:
        knock(thief, vault, 7)
        return [attributes(each.attributes) for each in collector.logs if "lab/thief ->" in each.body.string_value]

    expected = {"k8s.node.name": "node1", "source.address": thief.ipv4, "cilia.destination.pod": "vault"}
    assert block_until(exported)[0].items() >= expected.items()
    assert {attributes(each.attributes)["cilia.flow.verdict"] for each in collector.logs} == {"dropped"}


def test_prometheus_has_data_for_every_dashboard_panel_and_alert(
    traced: tuple[LocalCluster, Collector],
) -> None:
    cluster, _ = traced
    queries = [query for query, _ in QUERIES if "hubble_http_" not in query]  # this cluster has no Envoy
    absent = documented("kubernetes", "mesh", "cilia-control-plane").keys() - documented("ipam").keys()

    def note_selector(part: promql.Expr) -> None:
        selector = getattr(part, "vector_selector", part)
        if isinstance(selector, promql.VectorSelector) and selector.name not in absent:
            queries.append(str(selector.name if "reason=" in str(selector) else selector))  # no such drops here

    for rule in RULES.values():
        promql.walk(promql.parse(rule["expr"]), note_selector)
    for query in queries:
        block_until(partial(ask, cluster, "query", query))
    assert ask(cluster, "query", 'ALERTS{alertstate="firing"}') == []
    block_until(partial(ask, cluster, "query_exemplars", "cilium_policy_implementation_delay_bucket"))


def test_agent_without_telemetry_export_uses_under_80_mb(traced: tuple[LocalCluster, Collector]) -> None:
    quiet = LocalCluster.up(f"quiet-{os.getpid()}", nodes=1)
    try:
        status = quiet.agent_call("node1", "status", Empty(), AgentStatus)
        mapped = Path(f"/proc/{quiet.process('agent/node1').pid}/maps").read_text()
    finally:
        quiet.down()
    assert status.rss_bytes < 80e6
    assert "_upb" not in mapped  # protobuf, which the exporter would bring along
