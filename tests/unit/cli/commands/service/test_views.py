"""``cilia service list``, ``get`` and ``pools``, and the maps of services."""

import struct
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.cli.commands.service.formatting import describe_options
from cilia.contracts.agent import MapContents
from cilia.contracts.loadbalancer import ObjectsGot
from cilia.contracts.services import Affinity, Backend, BackendKey, Balancing
from cilia.model.balancing.parse import parse_objects
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE, FakeCluster
from tests.unit.cli.commands.service.conftest import BACKENDS, SERVICES
from tests.unit.model.balancing.texts import REFERENCE, pool, read

GET = "request.loadbalancer.get"


@pytest.fixture(autouse=True)
def stored(cluster: FakeCluster) -> None:
    cluster.answers[GET] = ObjectsGot(tuple(parse_objects("---\n".join(REFERENCE[:2]))))


def test_service_list_shows_addresses_ports_and_active_backends(cluster: FakeCluster) -> None:
    assert cluster.run("get", "svc").table[1:] == [
        ["default/dns", "ClusterIP", "10.96.0.10", "-", "53/UDP,53/TCP", "0/0", "random"],
        ["default/peers", "ClusterIP", "None", "-", "-", "0/0", "random"],
        ["shop/late", "LoadBalancer", "10.96.0.8", "<pending>", "80:30080/TCP", "0/0", "random"],
        ["shop/web", "LoadBalancer", "10.96.0.7,fd00:96::7", "192.0.2.7", "80:30080/TCP", "1/2", "random"],
    ]


def test_service_list_filters_by_namespace_or_name(cluster: FakeCluster) -> None:
    assert cluster.run("services", "-n", "shop", "-o", "name").out == "shop/late\nshop/web\n"
    found = cluster.run("service", "list", "dns", "shop/web", "-o", "json").json
    assert [(each["name"], len(each["backends"])) for each in found] == [("dns", 0), ("web", 2)]
    assert cluster.run("services", "-n", "lab").err == "no services\n"


def test_service_command_fails_instead_of_showing_zero_if_backends_are_unreadable(cluster: FakeCluster) -> None:
    cluster.tables["backends"] = UNAVAILABLE
    run = cluster.run("services")
    assert (run.code, run.out) == (3, "")


def test_service_get_shows_frontends_and_backends(cluster: FakeCluster) -> None:
    assert cluster.run("describe", "svc", "shop/web").table[1:] == [
        ["selector: app=web"],
        ["slices: web-canary"],
        ["algorithm: random"],
        ["forwarding: snat"],
        [],
        ["FRONTEND", "KIND", "PORT", "TARGET"],
        ["10.96.0.7:80/TCP", "ClusterIP", "http", "8080"],
        ["[fd00:96::7]:80/TCP", "ClusterIP", "http", "8080"],
        ["192.0.2.7:80/TCP", "LoadBalancer", "http", "8080"],
        ["*:30080/TCP", "NodePort", "http", "8080"],
        [],
        ["BACKEND", "STATE", "WEIGHT", "POD", "NODE", "ZONE", "HINTS", "CHECKER"],
        ["[2001:db8::9]:8081", "quarantined", "5", "-", "-", "-", "-", "node2"],
        ["10.244.0.2:8080", "active", "100", "web", "node1", "-", "-", "-"],
    ]


def test_cli_shows_cluster_of_each_global_service_backend(cluster: FakeCluster) -> None:
    choices = Balancing(is_global=True, is_shared=False, cluster_affinity=Affinity.LOCAL, clusters=("b", "c"))
    remote = {BackendKey("shop/web", "10.2.0.1", (80,)): Backend(1, node="b/node1", pod="web", cluster="b")}
    cluster.tables["services"] = SERVICES | {"shop/web": replace(SERVICES["shop/web"], balancing=choices)}
    cluster.tables["backends"] = BACKENDS | remote
    assert [row[-1] for row in cluster.run("services", "-n", "shop").table] == ["CLUSTERS", "-", "(this),b"]
    shown = cluster.run("describe", "svc", "shop/web").table
    assert shown[5:8] == [
        ["global: uses backends from b, c"],
        ["not shared: other clusters don't get its backends"],
        ["cluster affinity: local"],
    ]
    assert [row[:2] for row in shown[-2:]] == [["10.244.0.2:8080", "(this)"], ["10.2.0.1:80", "b"]]


def test_every_non_default_service_option_is_shown() -> None:
    service = replace(SERVICES["shop/late"], balancing=read(REFERENCE[0]).balancing, health_port=30999)
    assert "NodePorts: open to all sources" in describe_options(service)
    assert [*describe_options(replace(service, guards_node_ports=True))] == [
        "pending: pool public is full",
        "algorithm: maglev",
        "Maglev table size: 1021",
        "session affinity: 600 s",
        "traffic distribution: PreferSameZone",
        "internal traffic policy: Local",
        "external traffic policy: Local",
        "health check node port: 30999",
        "sources denied: 198.18.0.0/15",
        "without a backend: drop",
        "health check: GET /healthz at port 8081 every 5 s, rise 1, fall 4",
    ]


@pytest.mark.parametrize("form", ["yaml", "json"])
def test_service_get_output_can_be_reapplied(cluster: FakeCluster, form: str) -> None:
    cluster.run("service", "apply", "-f", "-", text=cluster.run("service", "get", "shop/web", "-o", form).out)
    assert read(cluster.messages("request.loadbalancer.apply")[0].text) == read(REFERENCE[0])


def test_service_get_reports_not_found_for_concurrently_deleted_service(cluster: FakeCluster) -> None:
    cluster.answers[GET] = ObjectsGot(())
    assert cluster.run("service", "get", "shop/web").code == 2


@pytest.mark.parametrize(
    ("text", "row"),
    [
        (pool(spec="announce: true"), ["192.0.2.0/24", "2", "254", "yes"]),
        (pool(spec="disabled: true"), ["192.0.2.0/24", "2", "disabled", "no"]),
        (pool("{start: 192.0.2.1, stop: 192.0.2.5}"), ["192.0.2.1-192.0.2.5", "2", "3", "no"]),
        (pool("{cidr: '2001:db8::/48'}"), ["2001:db8::/48", "2", "plenty", "no"]),
    ],
)
def test_service_pools_command_shows_free_addresses(cluster: FakeCluster, text: str, row: list[str]) -> None:
    cluster.answers[GET] = ObjectsGot(tuple(parse_objects(text)), {"public": 2})
    assert cluster.run("service", "pools").table[1:] == [["public", *row, "all"]]
    assert cluster.run("service", "pools", "-o", "json").json[0]["blocks"] == row[:1]


@pytest.mark.parametrize(
    ("name", "key", "value", "row"),
    [
        ("frontends", {"protocol": 6}, {"service": 7, "flags": 5}, ["TCP", "shop/web", "local,dsr"]),
        ("backends", {"service": 99}, {"value": 4}, ["99", "keeps-flows"]),
        ("affinity", {"port": 80}, {"port": 8080}, ["80", "8080"]),
        ("maglev", {"service": 7}, {"value": struct.pack("3H", 1, 0, 300).hex()}, ["shop/web", "1 0 300 ..."]),
        ("source_ranges", {"prefixlen": 200, "service": 7, "address": "10.0.0.0"}, {}, ["10.0.0.0/8", "shop/web"]),
        ("source_ranges", {"prefixlen": 104, "service": 7, "address": "fd00::"}, {}, ["fd00::/8", "shop/web"]),
    ],
)
def test_map_get_shows_service_and_flag_names_for_load_balancer_maps(
    cluster: FakeCluster, name: str, key: Any, value: Any, row: list[str]
) -> None:
    cluster.answers["node.node1.map-get"] = MapContents(f"cilia_{name}", ((key, value),))
    assert cluster.run("map", "get", "--node", "node1", name).table[1:] == [row]


def test_service_list_shows_origin_column_for_kubernetes_services(cluster: FakeCluster) -> None:
    known = cluster.tables["services"]
    assert isinstance(known, dict)
    cluster.tables["services"] = {**known, "shop/web": replace(known["shop/web"], is_imported=True)}
    assert [row[-1] for row in cluster.run("services", "-n", "shop").table] == ["ORIGIN", "cilia", "kubernetes"]
