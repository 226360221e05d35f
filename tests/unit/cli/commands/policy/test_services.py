"""Services in ``policy explain`` and ``policy diff``."""

import json
from pathlib import Path

import msgspec
import pytest

from cilia.contracts.flows import FlowPage, RecordedFlow
from cilia.contracts.ids import NodeName
from cilia.contracts.service_parts import ServicePart, ServiceParts
from cilia.contracts.services import Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.contracts.tables import Node
from cilia.model.policy.explain.explanation import explain_flow
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE, FakeCluster
from tests.unit.model.policy.observed.record import flow, outside, pod, write_flows
from tests.unit.model.policy.services import (
    by_name,
    of_clients,
)
from tests.unit.model.policy.simulate.test_services import cluster_with

PORTS = (ServicePort("sql", 6, 5432, node_port=30080, host_port=81), ServicePort("dns", 17, 53))
FLOWS = [flow(pod("x", "client"), peer, "80/TCP") for peer in (pod("x", "db"), outside("192.0.2.1"), pod("y", "db"))]
DB, OTHER, SIX = "10.0.0.1", "10.0.0.3", "2001:db8::1"


@pytest.fixture
def shop(cluster: FakeCluster) -> FakeCluster:
    described = cluster_with(of_clients(by_name(toPorts=[{"ports": [{"port": "80"}]}])))
    row = Service(1, 1, ServiceType.LOAD_BALANCER, PORTS, ("10.96.0.1", "fd00:96::1"), balancer_ips=("203.0.113.1",))
    cluster.answers["request.policy.explain"] = lambda asked: explain_flow(described.engine, asked, described)
    cluster.tables["services"] = {"x/db": row}
    cluster.tables["nodes"] = {"n1": Node(NodeName("n1"), ipv4="172.16.0.1")}
    cluster.tables["backends"] = {
        BackendKey("x/db", address, (80, 0)): Backend(1, node=node)
        for address, node in ((DB, "n1"), (OTHER, "n2"), (SIX, ""))
    }
    return cluster


@pytest.mark.parametrize(
    ("to", "backends"),
    [
        ("10.96.0.1:5432", [DB, OTHER]),
        ("203.0.113.1 sql", [DB, OTHER]),
        ("[fd00:96:0::1]:5432", [SIX]),
        ("172.16.0.1:30080", [DB, OTHER]),
        ("172.16.0.1:81", [DB]),
        ("service/x/db sql", [DB, OTHER, SIX]),
        ("172.16.0.2:30080", []),
        ("10.96.0.2:5432", []),
    ],
)
def test_policy_explain_evaluates_service_per_backend_and_target_port(
    shop: FakeCluster, to: str, backends: list[str]
) -> None:
    found = shop.run("policy", "explain", "x/client", *to.split(), "-o", "json").json
    assert {each["address"]: each["allowed"] for each in found["backends"]} == {each: each == DB for each in backends}
    assert (found["service"], found["allowed"]) == ("x/db" if backends else "", backends == [DB])


def test_policy_explain_shows_why_service_backend_is_denied(shop: FakeCluster) -> None:
    assert shop.run("policy", "explain", "x/client", "10.96.0.1:5432").out.splitlines()[:4] == [
        "x/client -> service x/db: DENIED",
        "  backend 10.0.0.1:80: allowed",
        "  backend 10.0.0.3:80: denied",
        "x/client -> y/db 80/TCP: DENIED",
    ]


def test_pod_is_allowed_to_reach_itself_through_service(shop: FakeCluster) -> None:
    shop.tables["backends"] = {BackendKey("x/db", "10.0.0.0", (80, 0)): Backend(1)}
    assert "allowed: a pod can always reach itself" in shop.run("policy", "explain", "x/client", "10.96.0.1:5432").out


@pytest.mark.parametrize(
    ("to", "said"),
    [
        ("10.96.0.1:53/UDP", "x/db has no backend"),
        ("service/x/db:80", "has 5432/TCP, 53/UDP"),
        ("service/x/bd:80", "x/bd"),
    ],
)
def test_policy_explain_reports_service_frontend_without_backend(shop: FakeCluster, to: str, said: str) -> None:
    run = shop.run("policy", "explain", "x/client", to)
    assert run.code
    assert said in run.err


def test_policy_explain_warns_of_failed_service_lookup_when_loadbalancer_is_down(shop: FakeCluster) -> None:
    shop.tables["services"] = UNAVAILABLE
    run = shop.run("policy", "explain", "x/client", f"{DB}:80")
    assert "ALLOWED" in run.out
    assert "failed to look up whether 10.0.0.1 is a Service address" in run.err


def test_policy_diff_reads_services_from_running_cluster(cluster: FakeCluster) -> None:
    cluster.answers["request.recorder.flows"] = FlowPage(msgspec.convert(FLOWS, tuple[RecordedFlow, ...]))
    cluster.answers["request.policy.services"] = [
        ServiceParts({"a": ServicePart("x/db", is_slice=True, addresses=("192.0.2.1",))}),
        ServiceParts({"b": ServicePart("x/db", selector={"app": "db"})}),
        ServiceParts({}),
    ]
    found = cluster.run("policy", "diff", "-f", "-", "-o", "json", text=json.dumps(of_clients(by_name()))).json
    assert [each["destination"] for each in found["newly_denied"]] == ["y/db"]
    assert [each.after for each in cluster.messages("request.policy.services")] == ["", "a", "b"]


def test_offline_policy_diff_warns_that_services_are_unknown(cluster: FakeCluster, tmp_path: Path) -> None:
    flows = write_flows(tmp_path / "flows.json", FLOWS)
    run = cluster.run("policy", "diff", "-f", "-", "--flows", flows, text=json.dumps(of_clients(by_name())))
    assert "does not describe Services" in run.err
