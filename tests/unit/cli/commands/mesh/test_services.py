"""``service get`` and ``mesh check`` explain missing remote backends, from real summaries."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.loadbalancer import GetObjects, ObjectsGot
from cilia.contracts.mesh import Reach, Standing
from cilia.contracts.services import BackendState
from cilia.model.balancing.annotations import CLUSTERS, SHARED
from services.loadbalancer import requests
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE
from tests.unit.cli.commands.mesh.conftest import Member, Mesh
from tests.unit.cli.commands.mesh.test_views import faults
from tests.unit.loadbalancer.mesh import GLOBAL, shrink_maps
from tests.unit.loadbalancer.mesh import Mesh as Balancer
from tests.unit.loadbalancer.world import finish, service

ADDRESS = "10.2.0.1"


def balancer_of(member: Member) -> Balancer:
    world = Balancer()
    world.apply(service(annotations=GLOBAL))

    def get(request: GetObjects) -> ObjectsGot:
        objects = ObjectsGot(tuple(world.cache.catalog.objects.values()))
        return finish(requests._list_sharing(world.cache, request)) if request.sharing else objects

    member.cluster.answers["request.loadbalancer.get"] = get
    member.cluster.tables |= world.tables._asdict()
    return world


@dataclass
class Pair:
    """Two connected clusters with a global Service. West has a pod, but shares nothing yet."""

    mesh: Mesh
    east: Balancer
    west: Balancer

    def share(self, address: str = ADDRESS, **fields: Any) -> "Pair":
        self.east.share("west", address, **fields)
        return self

    def connection(self, **fields: Any) -> None:
        self.mesh.east.remotes["west"] = replace(self.mesh.east.remotes["west"], **fields)

    def exports(self, **fields: Any) -> None:
        self.mesh.west.cluster.answers["request.mesh.survey"] = replace(self.mesh.west.report(), **fields)

    def causes(self) -> list[tuple[str, str]]:
        found = self.mesh.east.run("service", "get", "shop/web", "-o", "json").json["missing_remote"]
        return [(each["cause"], each["detail"]) for each in found]


@pytest.fixture
def pair(mesh: Mesh) -> Pair:
    mesh.east.run("mesh", "connect", "west")
    made = Pair(mesh, balancer_of(mesh.east), balancer_of(mesh.west))
    made.west.pod(1)
    return made


def web(annotations: dict[str, str] | None = None, **spec: Any) -> dict[str, Any]:
    return service(annotations=GLOBAL | (annotations or {}), **spec)


TWO_PORTS = [{"name": "tcp", "port": 80}, {"name": "admin", "port": 81}]
CASES: list[tuple[str, str, Callable[[Pair], object]]] = [
    ("port-mismatch", "'tcp'/TCP, only for (unnamed)/TCP", lambda p: p.share(ports=(("", 6, 80),))),
    ("port-mismatch", "only for 'tcp'/UDP", lambda p: p.share(ports=(("tcp", 17, 80),))),
    ("port-mismatch", r"xxx'/TCP", lambda p: p.share(ports=(("\x1b" + "x" * 9999, 6, 80),))),
    ("port-missing", "'admin'/TCP", lambda p: p.share().east.apply(web(ports=TWO_PORTS))),
    ("family-mismatch", "no IPv4 backend", lambda p: p.share("fd00:2::1")),
    ("family-missing", "no IPv6 backend", lambda p: p.share().east.apply(web(ipFamilyPolicy="PreferDualStack"))),
    ("no-service", "apply it there", lambda p: p.west.delete("web")),
    ("not-global", "not global in west", lambda p: p.west.apply(service())),
    ("not-global", "to use the backends of west", lambda p: p.share().east.apply(service())),
    ("not-shared", SHARED, lambda p: p.west.apply(web({SHARED: "false"}))),
    ("not-exported", "export_namespaces", lambda p: p.exports(export_namespaces=("other",))),
    ("not-exported", "'tier=front'", lambda p: p.exports(export_selector="tier=front")),
    ("not-allowed", "only the local cluster", lambda p: p.east.apply(web({CLUSTERS: "east"}))),
    ("no-backends", "selector", lambda p: p.west.remove_pod(1)),
    ("not-ready", "1 unready", lambda p: p.share(state=BackendState.UNREADY)),
    ("not-ready", "1 with weight 0", lambda p: p.share(weight=0)),
    ("marked", "--state active", lambda p: p.share().east.mark(ADDRESS, "maintenance")),
    ("left-out", "already have", lambda p: p.share().east.apply(web(selector=None, backends=[ADDRESS]))),
    ("refused", "1.1.1.1: no pod", lambda p: p.connection(refusals=("backends/shop/web/1.1.1.1: no pod",))),
    ("not-connected", "no remote cluster", lambda p: p.mesh.east.remotes.clear()),
    ("not-connected", "was disconnected", lambda p: p.mesh.east.run("mesh", "disconnect", "west")),
    ("unreachable", "silent; no route", lambda p: p.connection(standing=Standing(Reach.SILENT, "no route"))),
    ("unreachable", "does not respond", lambda p: p.mesh.east.cluster.answers.pop("request.mesh.survey")),
    ("local-policy", "internalTraffic", lambda p: p.share().east.apply(web(internalTrafficPolicy="Local"))),
    ("not-received", "have not arrived", lambda _: None),
    ("not-received", "check there", lambda p: p.mesh.contexts.unlink()),
    ("not-received", "check there", lambda p: setattr(p.mesh.west, "is_reached", False)),
]


@pytest.mark.parametrize(("cause", "text", "change"), CASES)
def test_service_get_shows_cause_of_missing_remote_backends(
    pair: Pair, cause: str, text: str, change: Callable[[Pair], object]
) -> None:
    change(pair)
    ((found, detail),) = pair.causes()
    assert found == cause
    assert text in detail
    assert detail.isprintable()
    assert len(detail) < 250


def test_misspelt_cluster_in_global_service_annotation_is_reported_as_not_connected(pair: Pair) -> None:
    pair.share().east.apply(web({CLUSTERS: "wset"}))
    assert [cause for cause, _ in pair.causes()] == ["not-allowed", "not-connected"]


def test_service_get_counts_remote_backends_that_exceed_map_capacity(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink_maps(monkeypatch, 4)
    pair.east.share("west", *(f"10.2.0.{host}" for host in range(1, 6)))
    assert "no space for 3 backends of west" in dict(pair.causes())["left-out"]


def test_mesh_check_accepts_service_with_backends_in_at_most_one_cluster(pair: Pair) -> None:
    assert pair.share().causes() == []
    assert faults(pair.mesh) == []
    pair.east.withdraw("west", ADDRESS)
    pair.west.remove_pod(1)
    assert faults(pair.mesh) == []


def test_mesh_check_warns_of_unshared_service_only_if_no_backend_remains(pair: Pair) -> None:
    pair.west.apply(web({SHARED: "false"}))
    assert [each[:2] for each in faults(pair.mesh)] == [("east <- west", "warning")]
    pair.east.pod(1)
    assert faults(pair.mesh) == []
    assert "not shared in west" in pair.mesh.east.run("mesh", "check").out


def test_mesh_check_finds_service_mismatch_beyond_first_result_page(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requests, "PAGE_BYTES", 1)
    pair.east.apply(service("api"), service("db"))
    pair.share(ports=(("http", 6, 80),)).east.pod(1)
    ((_, _, detail),) = faults(pair.mesh)
    assert detail.startswith("Service shop/web: west has no backend for port 'tcp'/TCP")


def test_mesh_check_reports_missing_loadbalancer_component(pair: Pair) -> None:
    pair.mesh.west.cluster.answers["request.loadbalancer.get"] = UNAVAILABLE
    assert "Services not checked" in pair.mesh.east.run("mesh", "check").out


def test_service_apply_warns_of_unmatched_selector_only_without_remote_backends(pair: Pair) -> None:
    (warning,) = pair.share(ports=(("http", 6, 80),)).east.apply(web(port=81)).warnings
    assert "'cilia service get shop/web' shows why" in warning
    assert pair.share().east.apply(web()).warnings == ()
    assert "selects no pod" in pair.east.apply(service()).warnings[0]
