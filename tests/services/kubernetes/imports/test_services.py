"""Tests importing Services, EndpointSlices and pools, and writing allocated addresses back."""

from typing import Any

from cilia.contracts.services import BackendState
from laboratory.wait import wait_until
from tests.services.kubernetes.imports.rig import Rig
from tests.unit.kubernetes.imports.manifests import (
    POOL,
    balancer,
    endpoint,
    endpoint_slice,
    marked,
    pool,
    service,
    with_ingress,
)


async def test_imported_service_has_allocated_ips_and_endpoint_slice_backends(rig: Rig) -> None:
    await rig.place("n1", app="web")
    leaving = endpoint("10.0.0.3", conditions={"ready": False, "serving": True, "terminating": True})
    rig.api.apply(service(node_port=20_080), endpoint_slice(endpoint("10.0.0.2", nodeName="n1.example.com"), leaving))
    async with rig.watcher():
        assert (await rig.wait_row(cluster_ips=("10.111.0.1",))).ports[0].node_port == 20_080
        await wait_until(rig.members)
        assert {key: (row.state, row.node) for key, row in rig.members().items()} == {
            "10.0.0.2:8080": (BackendState.ACTIVE, "n1-example-com"),
            "10.0.0.3:8080": (BackendState.TERMINATING, "n1"),
        }
        rig.api.apply(endpoint_slice())
        await rig.wait_row(has_backends=False)
        rig.api.apply(service() | {"spec": {"type": "ExternalName", "externalName": "example.com"}})
        await rig.wait_stored("web-x7k2p")
    assert not rig.patches


async def test_service_ips_and_ports_reassigned_while_importer_was_down_do_not_conflict(rig: Rig) -> None:
    rig.api.apply(service("old", "10.111.0.1"), service("a", "10.111.0.2", 30_001), service("b", "10.111.0.3", 30_002))
    async with rig.watcher():
        await rig.wait_stored("old", "a", "b")
    rig.api.delete("Service", "shop/old")
    rig.api.apply(service("new", "10.111.0.1"), service("a", "10.111.0.2", 30_002), service("b", "10.111.0.3", 30_001))
    async with rig.watcher():
        await rig.wait_row("new", cluster_ips=("10.111.0.1",))
        await wait_until(lambda: (row := rig.row("a")) and row.ports[0].node_port == 30_002)
        await rig.settle()
    assert not rig.api.all("Event")


async def test_load_balancer_ip_is_in_service_status_until_service_type_changes(rig: Rig) -> None:
    rig.api.apply(pool(1, 1), balancer("first", 1))
    async with rig.overheard() as requests, rig.watcher():
        await wait_until(lambda: rig.ingress("first") == ["203.0.113.1"])
        await rig.wait_reason("Valid", "Accepted", "public", POOL)
        rig.api.apply(balancer("second", 2))
        assert "pool public is exhausted" in await rig.wait_event("second", "NoAddress")
        assert sum('"first"' in each["text"] for each in requests) == 1
        assert [key for key in rig.patches if key != "public"] == ["shop/first"]
        rig.api.apply(service("first"))
        await wait_until(lambda: (rig.ingress("first"), rig.ingress("second")) == ([], ["203.0.113.1"]))
        rig.api.apply(pool(2, 2))
        assert (
            "in use by Service shop/second" in (await rig.wait_reason("Valid", "Conflict", "public", POOL))["message"]
        )
        rig.api.delete("Service", "shop/second")
        await rig.wait_reason("Valid", "Accepted", "public", POOL)


async def test_deleted_lb_ip_pool_stays_until_its_last_address_is_free(rig: Rig) -> None:
    rig.api.apply(pool(), balancer())
    async with rig.overheard() as requests, rig.watcher():
        await wait_until(rig.ingress)
        rig.api.delete(POOL, "public")
        await wait_until(lambda: sum("keys" in each for each in requests) > 1)
        await rig.wait_stored("public", "web")
        rig.api.delete("Service", "shop/web")
        await rig.wait_stored()


async def test_existing_services_keep_load_balancer_ips_after_cilia_install(rig: Rig) -> None:
    """A service keeps its address even if pending services are listed first and pools load last."""
    waiting = [balancer(f"a{number}", number) for number in range(1, 80)]
    rig.api.apply(*waiting, with_ingress(balancer("z", 99), "203.0.113.1"), pool(1, 2), service("inner", "10.111.1.1"))
    rig.api.refuse("list", "ciliumloadbalancerippools", 500, times=1000)
    async with rig.watcher():
        await rig.wait_stored("inner")
        rig.api.faults.clear()
        await rig.wait_row("z", balancer_ips=("203.0.113.1",))
        await wait_until(lambda: rig.ingress("a1") == ["203.0.113.2"])
    assert rig.ingress("z") == ["203.0.113.1"]


async def test_cloud_assigned_load_balancer_ip_is_served_unchanged(rig: Rig) -> None:
    rig.api.apply(balancer())
    async with rig.watcher():
        await rig.wait_row(balancer_ips=())
        rig.api.apply(with_ingress(balancer(), "198.51.100.7", is_ours=False))
        await rig.wait_row(balancer_ips=("198.51.100.7",))
        await rig.settle()
    assert not rig.patches
    assert not rig.api.all("Event")


async def test_conflicting_service_serves_cluster_ip_until_conflict_clears(rig: Rig) -> None:
    external: dict[str, Any] = {"externalIPs": ["198.51.100.1"], "externalTrafficPolicy": "Cluster"}
    rig.api.apply(service("first", "10.111.0.1", **external))
    async with rig.watcher():
        await rig.wait_row("first", external_ips=("198.51.100.1",))
        rig.api.apply(service("second", "10.111.0.2", **external))
        assert "is taken by Service shop/first" in await rig.wait_event("second", "Refused")
        await rig.wait_row("second", cluster_ips=("10.111.0.2",), external_ips=())
        rig.api.apply(
            marked(service("first", "10.111.0.1", **external), annotations={"service.cilium.io/lb-algorithm": "best"})
        )
        assert "must be one of random" in await rig.wait_event("first", "Refused")
        await rig.settle()
        assert (await rig.stored())["Service/shop/first"]["spec"]["externalIPs"] == ["198.51.100.1"]
        rig.api.delete("Service", "shop/first")
        await rig.wait_row("second", external_ips=("198.51.100.1",))
        assert "198.51.100.1" in await rig.wait_event("second", "OutsideOnly")
    assert [reason for reason, _ in rig.events("second")] == ["Refused", "OutsideOnly"]
