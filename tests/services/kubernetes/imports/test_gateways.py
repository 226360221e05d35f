"""Gateway API objects and Ingresses reach the loadbalancer, and their status and pods come back."""

import asyncio
import json
import time
from unittest.mock import AsyncMock

import pytest

from cilia.client.session import Session
from cilia.contracts.gateways import CONTROLLER_NAME, GATEWAYS
from cilia.manifests.objects import MAX_CHARACTERS
from cilia.store.replica import editions
from laboratory.kubernetes.fake_api.objects import namespace
from laboratory.kubernetes.gateway_api import build, definition, gateway, ingress, route
from laboratory.wait import wait_until, wait_while
from services.kubernetes.api.optional import OptionalReflector
from services.kubernetes.gateways import infrastructure, status
from services.kubernetes.imports import importer
from services.kubernetes.imports.services import HEADLESS
from tests.unit.kubernetes.imports.manifests import endpoint, endpoint_slice, manifest, marked, pool, service

SERVICE = "shop/cilium-gateway-web"
FOREIGN = {"parentRef": {"name": "other"}, "controllerName": "example.com/other", "conditions": []}
HUGE = {"note": "x" * MAX_CHARACTERS}


@pytest.fixture(autouse=True)
def _short_delays(rig, monkeypatch):
    monkeypatch.setattr(editions, "_find_older", AsyncMock(return_value=[]))
    monkeypatch.setattr(status, "WITHDRAWAL_SECONDS", 0.1)
    monkeypatch.setattr(infrastructure, "KEEP_SECONDS", 0.1)
    rig.api.apply(namespace("shop"), namespace("edge"), service())


def enabled(rig):
    settings = {"gateway_api": "true", "ingress": "true", "namespace": "edge", "image": "cilia"}
    named = {f"gateways_{name}": value for name, value in settings.items()}
    return rig.stage.inside("kubernetes", api_kubeconfig=str(rig.api.kubeconfig), **named)


def parents(rig, name="web"):
    return rig.api.get("HTTPRoute", f"shop/{name}").get("status", {}).get("parents", [])


async def stored(rig, key):
    record = await rig.stage.kvstore.get(rig.keys.stored_object("loadbalancer", key))
    return record and json.loads(json.loads(record.value)[3])


async def wait_removed(rig, key):
    await wait_while(lambda: stored(rig, key))


async def test_old_agent_delays_gateways_without_a_request_or_a_red_status_for_each_object(rig, monkeypatch):
    monkeypatch.setattr(editions, "_find_older", older := AsyncMock(return_value=["agent old"]))
    monkeypatch.setattr(importer, "RELEASE_CHECK_SECONDS", 0.5)
    rig.api.apply(gateway(), *(namespace(f"n{number}") for number in range(50)))
    async with rig.overheard() as requests, enabled(rig):
        await wait_until(lambda: older.called)
        await rig.settle()
        assert len(requests) < 25
        assert "status" not in rig.api.get("Gateway", "shop/web")
        older.return_value = []
        await rig.wait_reason("Accepted", "Accepted", "shop/web", "Gateway")


async def test_route_status_keeps_foreign_entries_and_loses_stale_own_entries(rig):
    stale = FOREIGN | {"parentRef": {"name": "deleted"}, "controllerName": CONTROLLER_NAME}
    rig.api.apply(gateway(), route("web", "other", "web") | {"status": {"parents": [stale, FOREIGN]}})
    async with enabled(rig):
        await wait_until(lambda: [each["parentRef"]["name"] for each in parents(rig)] == ["other", "web"])
        assert parents(rig)[0] == FOREIGN
        rig.api.apply(route("web", "other"))
        await wait_until(lambda: parents(rig) == [FOREIGN])


async def test_gateway_status_is_written_at_most_twice_a_second_while_routes_arrive(rig):
    rig.api.apply(gateway())
    async with enabled(rig):
        since = (await rig.wait_reason("Accepted", "Accepted", "shop/web", "Gateway"))["lastTransitionTime"]
        rig.api.calls.clear()
        began = time.monotonic()
        for number in range(40):
            rig.api.apply(route(f"r{number}"))
            await asyncio.sleep(0.025)
        await wait_until(lambda: rig.api.get("Gateway", "shop/web")["status"]["listeners"][0]["attachedRoutes"] == 40)
        assert rig.patches.count("shop/web") <= 1 + 2 * (time.monotonic() - began)
        assert rig.conditions("shop/web", "Gateway")["Accepted"]["lastTransitionTime"] == since


async def test_objects_of_other_controllers_get_no_status_event_or_warning(rig, caplog):
    annotated = marked(ingress("other", "nginx"), annotations={"ingress.cilium.io/unknown": "1"})
    other = build("GatewayClass", "other", controllerName="example.com/other")
    rig.api.apply(other, gateway("other", gatewayClassName="other"), annotated)
    rig.api.apply(marked(route("other", "other"), annotations=HUGE))
    async with enabled(rig):
        await wait_until(lambda: stored(rig, "Ingress/shop/other"))
        rig.api.apply(marked(ingress(), annotations={"ingress.cilium.io/unknown": "1"}))
        assert "ingress.cilium.io/unknown" in await rig.wait_event("web", "PartlyServed")
    assert not [each for each in rig.api.writes if "other" in each.key]
    assert not rig.events("other")
    assert not [each for each in caplog.records if each.levelname == "WARNING" and "/other" in each.getMessage()]


async def test_refused_route_is_removed_and_refused_gateway_is_no_longer_green(rig):
    rig.api.apply(gateway(), route())
    async with enabled(rig):
        await wait_until(lambda: parents(rig))
        rig.api.apply(marked(route(), annotations=HUGE), marked(gateway(), annotations=HUGE))
        await wait_until(lambda: parents(rig)[0]["conditions"][0]["reason"] == "UnsupportedValue")
        assert not await stored(rig, "HTTPRoute/shop/web")
        refused = await rig.wait_reason("Programmed", "Invalid", "shop/web", "Gateway")
        assert "last accepted version is still in use" in refused["message"]


async def test_inputs_of_routes_are_imported_only_while_they_are_needed(rig):
    data = {"ca.crt": "text", "other": "private"}
    validation = {"hostname": "web", "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "used"}]}
    policy = build(
        "BackendTLSPolicy", targetRefs=[{"group": "", "kind": "Service", "name": "web"}], validation=validation
    )
    members = endpoint_slice(endpoint("10.0.0.1"))
    members["metadata"]["labels"][HEADLESS] = ""
    ports = [{"name": "http", "port": 80, "appProtocol": "kubernetes.io/h2c"}]
    rig.api.apply(*(manifest("v1", "ConfigMap", f"shop/{name}", data=data) for name in ("unused", "used")))
    rig.api.apply(policy, members, service(address="None", ports=ports), namespace("shop", tier="front"))
    async with enabled(rig):
        assert (await wait_until(lambda: stored(rig, "ConfigMap/shop/used")))["data"] == {"ca.crt": "text"}
        assert not await stored(rig, "ConfigMap/shop/unused")
        assert (await wait_until(lambda: stored(rig, "Namespace//shop")))["metadata"]["labels"] == {"tier": "front"}
        await wait_until(lambda: "10.0.0.1:8080" in rig.members())
        assert (await rig.stored())["Service/shop/web"]["spec"]["ports"] == ports
        rig.api.delete("BackendTLSPolicy", "shop/web")
        await wait_removed(rig, "ConfigMap/shop/used")
    async with rig.watcher():
        await wait_removed(rig, "Namespace//shop")


async def test_404_of_a_proxy_removes_no_gateway_while_its_crd_exists(rig):
    established = {"status": {"conditions": [{"type": "Established", "status": "True"}]}}
    rig.api.apply(gateway(), definition("Gateway") | established)
    async with enabled(rig):
        await wait_until(lambda: rig.api.get("Service", SERVICE))
        before = await rig.stage.kvstore.get(key := rig.keys.stored_object("loadbalancer", "Gateway/shop/web"))
        rig.api.calls.clear()
        rig.api.refuse("list", "gateways", 404, times=4)
        rig.api.cut()
        await wait_until(lambda: any(each[:2] == ("watch", "gateways") for each in rig.api.calls))
        assert await rig.stage.kvstore.get(key) == before


async def test_unrelated_service_is_left_alone_and_failures_appear_in_the_gateway_status(rig):
    def message():
        return rig.conditions("shop/web", "Gateway").get("Programmed", {}).get("message", "")

    rig.api.apply(gateway(), service("cilium-gateway-web", "10.111.0.2"))
    before = rig.api.get("Service", SERVICE)
    async with enabled(rig):
        await wait_until(lambda: "does not belong to this gateway" in message())
        assert rig.api.get("Service", SERVICE) == before
        assert not rig.api.get("Gateway", "shop/web")["status"]["addresses"]
        rig.api.refuse("create", "services", 403, times=1000)
        rig.api.delete("Service", SERVICE)
        await wait_until(lambda: "failed to write the Service" in message())
        assert not rig.api.all("Deployment")


async def test_pods_stay_while_the_table_lacks_a_gateway_and_go_when_it_changes_its_class(rig):
    rig.api.apply(gateway())
    async with enabled(rig):
        await wait_until(lambda: rig.api.all("PodDisruptionBudget"))
    async with rig.watcher():
        await wait_removed(rig, "Gateway/shop/web")
    rig.api.apply(marked(gateway(), annotations=HUGE))
    async with enabled(rig):
        await rig.wait_reason("Accepted", "Invalid", "shop/web", "Gateway")
        await asyncio.sleep(0.6)
        assert not [each for each in rig.api.writes if each.verb == "delete"]
        rig.api.apply(gateway(gatewayClassName="other"))
        await wait_until(lambda: not rig.api.all("Deployment") and not rig.api.get("Service", SERVICE))
        await rig.wait_reason("Programmed", "Pending", "shop/web", "Gateway")


async def test_shared_service_outlives_its_last_ingress_without_pods(rig):
    rig.api.apply(
        namespace("kube-system"), marked(ingress(), annotations={"ingress.cilium.io/loadbalancer-mode": "shared"})
    )
    async with enabled(rig):
        await wait_until(lambda: rig.api.all("PodDisruptionBudget"))
        rig.api.delete("Ingress", "shop/web")
        await wait_while(lambda: rig.api.all("Deployment"))
        assert rig.api.get("Service", "kube-system/cilium-ingress")


def tls_policy():
    validation = {"hostname": "web", "wellKnownCACertificates": "System"}
    return build(
        "BackendTLSPolicy", targetRefs=[{"group": "", "kind": "Service", "name": "web"}], validation=validation
    )


async def record_of(rig, key):
    return await wait_until(lambda: rig.stage.kvstore.get(rig.keys.stored_object("loadbalancer", key)))


async def test_route_is_imported_after_the_backend_tls_policies_even_if_their_list_is_late(rig, monkeypatch):
    rig.api.apply(gateway(), route(), tls_policy())
    listing = asyncio.Event()
    original = OptionalReflector._list

    async def list_late(reflector):
        if reflector.resource.kind == "BackendTLSPolicy":
            await listing.wait()
        await original(reflector)

    monkeypatch.setattr(OptionalReflector, "_list", list_late)
    async with enabled(rig):
        await record_of(rig, "Gateway/shop/web")
        await rig.settle()
        assert not await stored(rig, "HTTPRoute/shop/web")
        listing.set()
        await record_of(rig, "HTTPRoute/shop/web")
        assert await stored(rig, "BackendTLSPolicy/shop/web")


async def test_refused_backend_tls_policy_closes_its_service_until_it_is_corrected(rig):
    async def backend():
        rows = await Session(rig.stage.bus, "test").read(GATEWAYS)
        return next((each.value.rules[0].backends[0] for key, each in rows.items() if "Route" in key.name), None)

    async def is_secured():
        return (found := await backend()).upstream and found.upstream.tls

    rig.api.apply(gateway(), route(), marked(tls_policy(), annotations=HUGE))
    async with enabled(rig):
        assert (await wait_until(backend)).upstream is None
        assert "its Services get no requests" in await rig.wait_event("web", "Refused")
        rig.api.apply(tls_policy())
        await wait_until(is_secured)


def shared_ingress(name, host):
    found = marked(ingress(), annotations={"ingress.cilium.io/loadbalancer-mode": "shared"})
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    found["metadata"]["namespace"] = name
    rules = [{"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}]
    return found | {"spec": {"ingressClassName": "cilium", "rules": rules}}


async def test_edited_older_ingress_gets_no_host_even_after_the_ingresses_are_imported_again(rig):
    def status_of(name):
        return json.dumps(rig.api.get("Ingress", f"{name}/web").get("status"))

    async def claimed_at(name):
        return dict(json.loads((await record_of(rig, f"Ingress/{name}/web")).value)[12])["shop.test"]

    rig.api.apply(
        namespace("kube-system"), pool(), shared_ingress("edge", "edge.test"), shared_ingress("shop", "shop.test")
    )
    async with enabled(rig):
        await wait_until(lambda: "ingress" in status_of("shop"))
        rig.api.apply(shared_ingress("edge", "shop.test"))
        await wait_until(lambda: "cilia.io/HostConflict" in status_of("edge"))
        assert "HostConflict" not in status_of("shop")
    async with rig.watcher():
        for name in ("edge", "shop"):
            await wait_removed(rig, f"Ingress/{name}/web")
    async with enabled(rig):
        assert await claimed_at("shop") < await claimed_at("edge")


async def test_gateway_gets_no_traffic_while_its_service_cannot_be_made_internal(rig):
    rig.api.apply(gateway())
    async with enabled(rig):
        await wait_until(lambda: rig.api.all("PodDisruptionBudget"))
        rig.api.refuse("update", "services", 422, times=1000)
        rig.api.apply(gateway(infrastructure={"annotations": {"networking.gke.io/load-balancer-type": "Internal"}}))
        assert "no traffic without networking.gke.io" in await rig.wait_event("web", "NoResources")
