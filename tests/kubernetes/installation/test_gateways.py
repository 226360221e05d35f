"""Gateways at a real API server, with the chart's settings and RBAC roles."""

import asyncio
from contextlib import AsyncExitStack
from unittest.mock import AsyncMock

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.contracts.gateways import GATEWAY_ANNOTATION
from cilia.contracts.keys import Keys
from cilia.contracts.kinds import KINDS
from cilia.store.replica import editions
from laboratory.errors import CommandFailed
from laboratory.kubernetes.fake_api.objects import namespace
from laboratory.kubernetes.gateway_api import OPEN, build, definition, gateway, ingress, route
from laboratory.wait import wait_until, wait_while
from services.kubernetes.api import optional
from services.kubernetes.api.client import Request, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.resources import DEFINITIONS, DEPLOYMENTS, ENDPOINT_SLICES, PODS, SERVICES, Resource
from services.kubernetes.api.writer import Patch
from services.kubernetes.definitions import resources as own
from services.kubernetes.gateways.infrastructure import BUDGETS, DUMMY_ADDRESS, ENDPOINTS
from tests.kubernetes.installation.chart import Json, containers, environment, render, values
from tests.kubernetes.installation.check_run import CheckRun
from tests.services.conftest import servers, stage  # noqa: F401
from tests.unit.kubernetes.imports.manifests import endpoint_slice, marked, pool

ENABLED = {
    "gatewayAPI": {"enabled": True},
    "ingressController": {"enabled": True, "default": True, "service": {"labels": {"tier": "edge"}}},
    "gateways": {"resources": {"requests": {"cpu": 0.5}}},  # the API server rewrites it as 500m
}
CLASSES, GATEWAYS, ROUTES, INGRESSES = (
    Resource(KINDS[name].versions[0], name, KINDS[name].plural)
    for name in ("GatewayClass", "Gateway", "HTTPRoute", "Ingress")
)
LIST = {"type": "array", "items": OPEN}
OLD_CLASS = {"conditions": LIST, "supportedFeatures": {"type": "array", "items": {"type": "string"}}}
CRDS = [
    definition("GatewayClass", status={"type": "object", "properties": OLD_CLASS}),
    definition("Gateway", status={"type": "object", "properties": {"conditions": LIST, "addresses": LIST}}),
    definition("HTTPRoute"),
]


@pytest.fixture(scope="module")
def objects(apiserver):
    rendered = render(apiserver, values(**ENABLED))
    access = [each for each in rendered.values() if "Role" in each["kind"] or each["kind"] == "ServiceAccount"]
    apiserver.apply(namespace("shop"), rendered["Namespace/cilia-gateways"], *access, *CRDS)
    apiserver.apply(*(each.manifest() for each in own.DEFINITIONS))
    apiserver.kubectl("wait", "--for=condition=Established", "crd", "--all")
    apiserver.apply(pool())
    return rendered


def settings_of(objects, component):
    container = next(each for name, _, each in containers(objects) if name == f"{component}/{component}")
    found = environment(container, "node1", "192.0.2.1").items()
    return {name.removeprefix("CILIA_").lower(): text for name, text in found if "GATEWAY" in name or "INGRESS" in name}


@pytest.fixture
async def run(apiserver, objects, stage, monkeypatch):  # noqa: F811
    monkeypatch.setattr(editions, "_find_older", AsyncMock(return_value=[]))  # ipam and identity do not run
    monkeypatch.setattr(optional, "POLL_SECONDS", 1.0)
    kubeconfig = apiserver.kubeconfig_for(NAMESPACE, "cilia-kubernetes")
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as admin, AsyncExitStack() as stack:
        await stack.enter_async_context(stage.inside("loadbalancer", **settings_of(objects, "loadbalancer")))
        yield CheckRun(stage, apiserver, admin, kubeconfig, stage.inside, stack)


async def set_status(run, resource, key, status):
    request = Request("PATCH", resource.path(key, "status"), body={"status": status}, content_type=Patch.MERGE)
    await run.admin.call(request, Json)


async def wait_for_rest(run):
    def count_writes():
        events = (each for each in run.apiserver.audit() if each["user"].get("username", "").endswith("kubernetes"))
        return sum(each["verb"] not in ("get", "list", "watch") for each in events)

    async def is_quiet():
        before = count_writes()
        await asyncio.sleep(2)
        return count_writes() == before

    await wait_until(is_quiet)


async def deployment_of(run, service):
    def select(listed):
        return [each for each in listed["items"] if each["metadata"]["annotations"][GATEWAY_ANNOTATION] == service]

    (found,) = select(await run.until(DEPLOYMENTS, "cilia-gateways/", select))
    return f"cilia-gateways/{found['metadata']['name']}", found


def test_chart_grants_nothing_for_gateways_by_default_and_enables_them_with_old_values(apiserver):
    lacking = dict.fromkeys(ENABLED)
    assert not [name for name in render(apiserver, lacking) if "gateway" in name or "ingress" in name]
    rendered = render(apiserver, lacking | {"ingressController": {"enabled": True, "service": None}})
    assert "ClusterRole/cilia-gateway-api" not in rendered
    settings = settings_of(rendered, "control-plane")
    assert settings["kubernetes__gateways_namespace"] == "cilia-gateways"
    assert settings["loadbalancer__ingress_service_namespace"] == NAMESPACE
    with pytest.raises(CommandFailed, match="has other uses"):
        render(apiserver, ENABLED | {"gateways": {"namespace": NAMESPACE}})


async def test_gateway_gets_restricted_pods_and_slices_that_edits_do_not_disturb(run, objects):
    await run.watch("policy", **settings_of(objects, "kubernetes"))
    service = "shop/cilium-gateway-web"
    await run.create(GATEWAYS, "shop/web", gateway(infrastructure={"annotations": {"old": "1"}}))
    key, deployment = await deployment_of(run, service)
    template = deployment["spec"]["template"]
    await run.create(PODS, "cilia-gateways/a", template | {"spec": template["spec"] | {"nodeName": "node1"}})
    addresses = [{"ip": "10.244.0.5"}, {"ip": "fd00::5"}]
    ready = {"podIP": "10.244.0.5", "podIPs": addresses, "conditions": [{"type": "Ready", "status": "True"}]}
    await set_status(run, PODS, "cilia-gateways/a", ready)
    (member,) = (await run.until(ENDPOINT_SLICES, f"{service}.ipv6-0", bool))["endpoints"]
    assert (member["addresses"], member["nodeName"], member["conditions"]["ready"]) == (["fd00::5"], "node1", True)

    await run.patch(DEPLOYMENTS, key, {"spec": {"replicas": 5, "template": {"spec": {"enableServiceLinks": True}}}})
    await run.patch(SERVICES, service, {"metadata": {"annotations": {"theirs": "1"}}, "spec": {"selector": {"a": "b"}}})
    edited = gateway("web", 81, 80, infrastructure={"annotations": {"old": None}, "labels": {"new": "1"}})
    await run.patch(GATEWAYS, "shop/web", edited)
    found = await run.until(SERVICES, service, lambda each: len(each["spec"]["ports"]) == 2)
    assert found["metadata"]["annotations"].keys() & {"old", "theirs"} == {"theirs"}
    assert (found["metadata"]["labels"]["new"], found["spec"].get("selector")) == ("1", None)
    await run.admin.call(Request("DELETE", PODS.path("cilia-gateways/a")), Json)
    draining = {"ready": False, "serving": True, "terminating": True}
    await run.until(ENDPOINT_SLICES, f"{service}.ipv4-0", lambda each: each["endpoints"][0]["conditions"] == draining)
    await wait_for_rest(run)
    assert (await run.get(DEPLOYMENTS, key))["spec"] == deployment["spec"] | {"replicas": 5}

    quota = {"type": "ReplicaFailure", "status": "True", "message": "exceeded quota"}
    await set_status(run, DEPLOYMENTS, key, {"conditions": [quota]})
    await run.until(GATEWAYS, "shop/web", lambda each: "exceeded quota" in str(each["status"]))
    await run.delete(GATEWAYS, "shop/web")
    for left in ((DEPLOYMENTS, key), (BUDGETS, key), (SERVICES, service), (ENDPOINT_SLICES, f"{service}.ipv4-0")):
        await run.until(*left, lambda each: not each)


async def test_service_of_cilium_keeps_its_address_and_node_port_and_status_comes_to_rest(run, objects):
    service = "shop/cilium-gateway-old"
    await run.create(GATEWAYS, "shop/old", gateway("old"))
    uid = (await run.get(GATEWAYS, "shop/old"))["metadata"]["uid"]
    owner = {"apiVersion": "gateway.networking.k8s.io/v1beta1", "kind": "Gateway", "name": "old", "uid": uid}
    spec = {"type": "LoadBalancer", "ports": [{"name": "theirs", "port": 80, "nodePort": 30_080}]}
    await run.create(SERVICES, service, {"metadata": {"ownerReferences": [owner]}, "spec": spec})
    satisfied = {"type": "cilium.io/IPAMRequestSatisfied", "status": "True", "reason": "satisfied", "message": ""}
    held = {"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}]}, "conditions": [satisfied]}
    await set_status(run, SERVICES, service, held)
    await run.create(
        ENDPOINTS, service, {"subsets": [{"addresses": [{"ip": DUMMY_ADDRESS}], "ports": [{"port": 9999}]}]}
    )
    await run.create(ENDPOINT_SLICES, service, endpoint_slice({"addresses": [DUMMY_ADDRESS]}, of="cilium-gateway-old"))
    await run.create(ROUTES, "shop/web", route("web", "other", "old"))
    accepted = satisfied | {"type": "Accepted", "lastTransitionTime": "2026-01-01T00:00:00Z"}
    foreign = {"parentRef": {"name": "other"}, "controllerName": "example.com/other", "conditions": [accepted]}
    await set_status(run, ROUTES, "shop/web", {"parents": [foreign]})
    (foreign,) = (await run.get(ROUTES, "shop/web"))["status"]["parents"]
    shared = {"ingress.cilium.io/loadbalancer-mode": "shared"}
    await run.create(INGRESSES, "shop/web", marked(ingress(), annotations=shared))

    await run.watch("policy", **settings_of(objects, "kubernetes"))
    await run.until(GATEWAYS, "shop/old", lambda each: "203.0.113.7" in str(each.get("status", {}).get("addresses")))
    await run.until(INGRESSES, "shop/web", lambda each: "203.0.113." in str(each["status"]))
    await run.until(CLASSES, "cilium", lambda each: "True" in str(each.get("status")))
    await wait_for_rest(run)
    (port,) = (await run.get(SERVICES, service))["spec"]["ports"]
    assert port["name"] != "theirs"
    assert port["nodePort"] == 30_080
    assert [await run.get(each, service) for each in (ENDPOINTS, ENDPOINT_SLICES)] == [{}, {}]
    theirs, ours = (await run.get(ROUTES, "shop/web"))["status"]["parents"]
    assert (theirs, ours["parentRef"]["name"]) == (foreign, "old")
    assert (await run.get(SERVICES, f"{NAMESPACE}/cilium-ingress"))["metadata"]["labels"]["tier"] == "edge"
    await run.patch(INGRESSES, "shop/web", ingress(of_class="other"))
    await run.until(INGRESSES, "shop/web", lambda each: not each["status"]["loadBalancer"])
    assert not [
        each["requestURI"]
        for each in run.apiserver.audit()
        if "cilia-kubernetes" in str(each["user"]) and each["responseStatus"]["code"] == 403
    ]


async def test_routes_follow_a_crd_that_is_installed_upgraded_and_removed_later(run, objects):
    async def stored():
        key = Keys(run.stage.cluster).stored_object("loadbalancer", "TCPRoute/shop/web")
        return await run.stage.kvstore.get(key)

    async def has_v1():
        record = await stored()
        assert record
        return b"v1alpha2" not in record.value

    await run.watch("policy", **settings_of(objects, "kubernetes"))
    name, old = "tcproutes.gateway.networking.k8s.io", Resource(KINDS["TCPRoute"].versions[1], "TCPRoute", "tcproutes")
    await run.create(DEFINITIONS, name, definition("TCPRoute", "v1alpha2"))
    await run.create(old, "shop/web", build("TCPRoute", **route()["spec"]))
    await wait_until(stored)
    await run.patch(DEFINITIONS, name, definition("TCPRoute", "v1", "v1alpha2"))
    await wait_until(has_v1)
    await run.delete(DEFINITIONS, name)
    await wait_while(stored)
