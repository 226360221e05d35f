"""Tests which nodes and components ``cilia service trace`` queries, and how it shows the
results.
"""

import pytest
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.explanations import Explained, ExplainFlow, Side, VerdictReason
from cilia.contracts.loadbalancer import ObjectsGot, ServiceTraced, TracedBackend, TraceService
from cilia.contracts.services import BackendState, Balancing
from cilia.contracts.sharing import Offer, Sharing
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE, FakeCluster, Run
from tests.unit.cli.commands.service.conftest import SERVICES

EXPLAIN = "request.policy.explain"
BACKENDS = (
    TracedBackend("10.244.0.9", 8080, BackendState.MAINTENANCE, 100, "node1", "old", 0.0, "it is in maintenance"),
    TracedBackend("198.51.100.1", 8443, BackendState.ACTIVE, 100, "", "", 0.25),
    TracedBackend("10.244.0.2", 8080, BackendState.ACTIVE, 300, "node1", "web", 0.75, flows=0),
)
TRACED = ServiceTraced("shop/web", "ClusterIP", BACKENDS, "at random, by weight")


def allow_8080(flow: ExplainFlow) -> Explained:
    port, protocol = flow.port.split("/")
    side = Side(Direction.EGRESS, flow.source.name, port == "8080", VerdictReason.RULE)
    return Explained(flow.source.name, flow.destination.name, protocol, int(port), side.allowed, side, side)


@pytest.fixture(autouse=True)
def answering(cluster: FakeCluster) -> None:
    cluster.answers |= {"node.node1.services-trace": TRACED, "node.node2.services-trace": TRACED, EXPLAIN: allow_8080}


def trace(cluster: FakeCluster, line: str) -> Run:
    client, to, *more = line.split()
    return cluster.run("service", "trace", "--from", client, "--to", to, *more)


@pytest.mark.parametrize(
    ("line", "node", "flow"),
    [
        ("shop/db shop/web", "node2", TraceService("10.244.0.66", "10.96.0.7", 80)),
        ("db web:http -n shop --source-port 9", "node2", TraceService("10.244.0.66", "10.96.0.7", 80, source_port=9)),
        ("probe shop/web:80", "node1", TraceService("fd00:10::3", "fd00:96::7", 80)),
        ("shop/web [FD00:96::7]:80", "node1", TraceService("fd00:10::2", "fd00:96::7", 80)),
        ("fd00:10::2 shop/web", "node1", TraceService("fd00:10::2", "fd00:96::7", 80)),
        ("node/node2 dns:53/udp", "node2", TraceService("172.31.0.12", "10.96.0.10", 53, 17)),
        ("172.31.0.12 10.96.0.10:53/UDP", "node2", TraceService("172.31.0.12", "10.96.0.10", 53, 17)),
        ("198.18.0.1 shop/web", "node1", TraceService("198.18.0.1", "192.0.2.7", 80, is_external=True)),
        ("2001:db8::1 shop/web", "node1", TraceService("2001:db8::1", "fd00:31::11", 30080, is_external=True)),
        ("198.18.0.1 172.31.0.12:30080", "node2", TraceService("198.18.0.1", "172.31.0.12", 30080, is_external=True)),
        (
            "198.18.0.1 shop/late --node node2",
            "node2",
            TraceService("198.18.0.1", "172.31.0.12", 30080, is_external=True),
        ),
    ],
)
def test_service_trace_queries_node_that_selects_backend(
    cluster: FakeCluster, line: str, node: str, flow: TraceService
) -> None:
    assert trace(cluster, f"{line} -o json").json["node"] == node
    assert cluster.messages(f"node.{node}.services-trace") == [flow]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("shop/wbe dns", "did you mean shop/web?"),
        ("node/nod1 dns", "did you mean node1?"),
        ("shop/db dns:53", "specify one of the Service's ports: dns:53/UDP, dns:53/TCP"),
        ("shop/db shop/web:8080", "ports: shop/web:80/TCP"),
        ("shop/db 10.96.0.7", "needs a port"),
        ("shop/db 10.96.0.7:65536", "needs a port"),
        ("shop/db fd00:96::7:80", "expected a value such as"),
        ("shop/db dns:53/GRE", "expected a value such as"),
        ("shop/db dns:53/SCTP", "specify one of the Service's ports"),
        ("node/node1 10.96.0.7:53/SCTP", "serve pods and external clients, but not the nodes"),
        ("shop/db peers", "is a headless Service"),
        ("shop/db [fd00:96::7]:80", "has no address in the same IP family"),
        ("shop/db shop/web --node node1", "shop/db is load-balanced on node2"),
        ("198.18.0.1 dns:dns", "has no frontend address that 198.18.0.1 can reach"),
    ],
)
def test_service_trace_rejects_invalid_flow_arguments_as_usage_error(
    cluster: FakeCluster, line: str, said: str
) -> None:
    run = trace(cluster, line)
    assert (run.code, cluster.requests) == (2, [])
    assert said in run.err


def test_service_trace_evaluates_policy_per_backend_port(cluster: FakeCluster) -> None:
    assert trace(cluster, "shop/db shop/web").table[:11] == [
        ["shop/db -> 10.96.0.7:80/TCP"],
        ["frontend: ClusterIP of shop/web, on node2"],
        ["choice: at random, by weight"],
        [],
        ["BACKEND", "POD", "NODE", "STATE", "WEIGHT", "FLOWS", "CHANCE", "POLICY"],
        ["10.244.0.2:8080", "web", "node1", "active", "300", "0", "75 %", "ALLOWED"],
        ["198.51.100.1:8443", "-", "-", "active", "100", "-", "25 %", "DENIED"],
        ["10.244.0.9:8080", "old", "node1", "maintenance", "100", "-", "0 %", "ALLOWED"],
        ["skipped backend old: it is in maintenance"],
        [],
        ["10.244.0.66 -> 198.51.100.1 8443/TCP: DENIED"],
    ]


def test_service_trace_skips_policy_for_hairpin_backend(cluster: FakeCluster) -> None:
    assert trace(cluster, "shop/web shop/web").table[5][-1] == "hairpin"
    assert [each.destination.name for each in cluster.messages(EXPLAIN)] == ["198.51.100.1", "10.244.0.9"]


def test_service_trace_shows_backends_when_policy_component_is_down(cluster: FakeCluster) -> None:
    cluster.answers[EXPLAIN] = UNAVAILABLE
    run = trace(cluster, "shop/db shop/web")
    assert (run.code, run.table[5][-2:], run.err.count("failed to look up the policy verdict")) == (0, ["75 %", "-"], 1)


def test_service_trace_evaluates_policy_for_first_16_backends_only(cluster: FakeCluster) -> None:
    cluster.answers["node.node2.services-trace"] = replace(TRACED, backends=BACKENDS * 20)
    assert "policy was evaluated for the first 16" in trace(cluster, "shop/db shop/web").err
    assert [each.destination.name for each in cluster.messages(EXPLAIN)] == ["10.244.0.2"] * 16


def test_service_trace_shows_cluster_of_remote_backend(cluster: FakeCluster) -> None:
    remote = replace(
        BACKENDS[2], address="10.2.0.1", chance=0.0, why_not="the service's affinity is local", cluster="b"
    )
    cluster.answers["node.node2.services-trace"] = replace(TRACED, backends=(remote, BACKENDS[2]))
    shown = trace(cluster, "shop/db shop/web").table
    assert [row[:2] for row in shown[5:7]] == [["10.244.0.2:8080", "(this)"], ["10.2.0.1:8080", "b"]]
    assert ["skipped backend web of b: the service's affinity is local"] in shown


@pytest.mark.parametrize(("protocol", "causes"), [("UDP", []), ("TCP", ["port-missing"])])
def test_service_trace_explains_missing_remote_backends_for_traced_port_only(
    cluster: FakeCluster, protocol: str, causes: list[str]
) -> None:
    service = replace(SERVICES["default/dns"], balancing=Balancing(is_global=True))
    sharing = Sharing(service, offers={"west": Offer((("dns", 17),), (4,), serving=1)})
    cluster.answers["request.loadbalancer.get"] = ObjectsGot((), sharing={TRACED.service: sharing})
    missing = trace(cluster, f"shop/db dns:53/{protocol} -o json").json["missing_remote"]
    assert [each["cause"] for each in missing if each["cluster"] == "west"] == causes
