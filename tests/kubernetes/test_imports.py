"""Objects that the real API server accepts are imported, and it accepts their status."""

import asyncio
import json
from collections.abc import AsyncIterator
from functools import partial

import pytest

from cilia.contracts.keys import Keys
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.kubernetes.fake_api.objects import namespace
from laboratory.kubernetes.fake_api.storage import Json
from laboratory.programs.services import Harness
from laboratory.wait import wait_until, wait_while
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.writer import Writer
from services.kubernetes.definitions.resources import DEFINITIONS
from services.kubernetes.definitions.subsystem import register
from tests.services.conftest import servers, stage  # noqa: F401
from tests.unit.kubernetes.imports.manifests import (
    cnp,
    endpoint,
    endpoint_slice,
    manifest,
    marked,
    network_policy,
    pool,
)

PORT = {"ports": [{"port": 80}]}
BOTH = [{"name": "tcp", "port": 53}, {"name": "udp", "port": 53, "protocol": "UDP", "targetPort": "dns"}]
SERVICES: dict[str, Json] = {
    "plain": PORT | {"selector": {"app.kubernetes.io/name": "web", "empty": ""}},
    "dual": PORT | {"ipFamilyPolicy": "PreferDualStack", "trafficDistribution": "PreferClose"},
    "headless": {"clusterIP": "None", "publishNotReadyAddresses": True},
    "affine": PORT | {"sessionAffinity": "ClientIP", "internalTrafficPolicy": "Local"},
    "outer": {"type": "NodePort", "ports": [*BOTH, {"name": "sctp", "port": 53, "protocol": "SCTP"}]},
    "external": PORT | {"externalIPs": ["198.51.100.1"], "externalTrafficPolicy": "Local"},
    "local": PORT
    | {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": [" 10.1.2.3/8 "]},
    "bare": {
        "type": "LoadBalancer",
        "ports": BOTH,
        "allocateLoadBalancerNodePorts": False,
        "loadBalancerIP": "203.0.113.9",
    },
    "classy": PORT | {"type": "LoadBalancer", "loadBalancerClass": "example.com/lb"},
}
BLOCK = {"ipBlock": {"cidr": "10.1.2.3/8", "except": ["10.9.0.0/16"]}}
POLICIES: dict[str, Json] = {
    "nothing": {"podSelector": None, "policyTypes": None},
    "all": {"ingress": [{}], "egress": [{}], "policyTypes": ["Ingress", "Egress"]},
    "sctp": {"ingress": [{"ports": [{"protocol": "SCTP", "port": 81}, {"protocol": "UDP"}, {}]}]},
    "ranges": {
        "ingress": [
            {"ports": [{"port": 80, "endPort": 90}, {"port": "http"}], "from": [BLOCK, {"ipBlock": {"cidr": "::/0"}}]}
        ]
    },
    "unused": {"egress": [{"to": [{"namespaceSelector": {}, "podSelector": {}}]}]},
}


@pytest.fixture
async def running(apiserver: ApiServer, stage: Harness) -> AsyncIterator[Harness]:  # noqa: F811
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as client:
        for definition in DEFINITIONS:
            await register(Writer(client, lambda: True), definition)
    await asyncio.to_thread(apiserver.kubectl, "wait", "--for=condition=Established", "crd", "--all")
    async with (
        stage.inside("identity"),
        stage.inside("policy"),
        stage.inside("loadbalancer"),
        stage.inside("kubernetes", api_kubeconfig=str(apiserver.kubeconfig)),
    ):
        yield stage


async def test_applied_kubernetes_objects_are_imported_with_one_status_write(
    apiserver: ApiServer, running: Harness
) -> None:
    kubectl, keys = partial(asyncio.to_thread, apiserver.kubectl, "-n", "shop"), Keys(running.cluster)
    wait = partial(kubectl, "wait", "--timeout=60s")
    objects = [
        pool(),
        cnp(),
        marked(endpoint_slice(endpoint("10.0.0.1", nodeName="n1.lan"), of="plain"), annotations={}),
        *(manifest("v1", "Service", f"shop/{name}", spec=spec) for name, spec in SERVICES.items()),
        marked(manifest("v1", "Service", "shop/edge", spec=PORT), annotations={"service.cilium.io/node": "edge"}),
        *(network_policy(name, **spec) for name, spec in POLICIES.items()),
    ]
    await asyncio.to_thread(apiserver.apply, namespace("shop"), *objects)

    async def missing() -> set[str]:
        records, _ = await running.kvstore.range(keys.root, keys_only=True)
        return {"kubernetes", *(each["metadata"]["name"] for each in objects)} - {
            each.key.rpartition("/")[2] for each in records
        }

    await wait("--for=condition=InForce", "cnp/db")
    await wait("--for=condition=Valid", "ippools/public")
    await wait("--for=jsonpath={.status.loadBalancer.ingress[0].ip}=203.0.113.9", "service/bare")
    await wait("--for=condition=cilium.io/IPAMRequestSatisfied", "service/local")
    await wait_while(missing)
    await kubectl("patch", "service/bare", "-p", json.dumps({"spec": {"type": "ClusterIP"}}))
    await kubectl("annotate", "cnp/db", "cilia.io/audit=perhaps")
    await wait("--for=condition=Valid=false", "cnp/db")
    await wait_until(
        lambda: asyncio.to_thread(lambda: not apiserver.get("-n", "shop", "service/bare")["status"].get("conditions"))
    )

    def events() -> set[tuple[str, str]]:
        # The API server's repair controller sometimes reports this about a new Service.
        found = apiserver.get("-n", "shop", "events", "--field-selector=reason!=ClusterIPNotAllocated")["items"]
        return {(each["involvedObject"]["name"], each["reason"]) for each in found}

    await wait_until(lambda: asyncio.to_thread(lambda: ("db", "Refused") in events()))
    assert await asyncio.to_thread(events) == {("db", "Refused"), ("edge", "PartlyServed"), ("external", "OutsideOnly")}
    written = [each["objectRef"] for each in apiserver.audit() if each["verb"] == "patch"]
    names = sorted(each["name"] for each in written if each.get("subresource") == "status")
    assert [name for name in names if name != "public"] == ["bare", "bare", "db", "db", "local"]
    assert names.count("public") in (1, 2)  # Valid and Announced may arrive separately
