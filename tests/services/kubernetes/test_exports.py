"""Tests exporting the records of a real ipam and identity as objects to a fake API server."""

from contextlib import suppress

from cilia.contracts.identity_service import Published, PublishEndpoint
from cilia.contracts.ids import EndpointId
from cilia.contracts.ipam import Registered, RegisterNode, UnregisterNode
from cilia.contracts.labels import workload
from cilia.contracts.messages import Revised
from cilia.contracts.tables import Endpoint
from cilia.runtime.errors import Refused, Unavailable
from laboratory.kubernetes.agents import register
from laboratory.kubernetes.fake_api.objects import node, pod
from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.kubernetes.fake_api.storage import Json
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.kubernetes.definitions.resources import DEFINITIONS
from services.kubernetes.exports.desired import MANAGER

ON = {"exports": "true", "exports_per_second": "200"}
KINDS = ("ciliumendpoints", "ciliumidentities", "ciliumnodes")


async def publish(stage: Harness, member: Registered, key: str, number: int, **labels: str) -> Endpoint:
    """Have a pod's row written, as its agent would."""
    namespace, _, name = key.partition("/")
    address = member.node.pod_cidrs[0].rpartition(".")[0] + f".{int(member.node.gateways[0].split('.')[3]) + number}"
    row = Endpoint(member.node.name, EndpointId(number), 0, address, "", namespace, name)  # type: ignore[arg-type]
    request = PublishEndpoint(row, tuple(sorted(map(str, workload(namespace, labels)))), member.incarnation)

    async def attempt() -> Published | None:
        with suppress(Unavailable, Refused):
            return await stage.bus.request(stage.bus.subjects.request("identity", "publish"), request, Published)
        return None

    published = await wait_until(attempt)
    assert published is not None
    return published.endpoint


def exported(kind: str, key: str, labels: dict[str, str]) -> Json:
    namespace, _, name = key.rpartition("/")
    metadata = {"name": name, "labels": labels} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": "cilium.io/v2", "kind": kind, "metadata": metadata}


def status(api: FakeApiServer, key: str) -> Json:
    return dict(api.get("CiliumEndpoint", key).get("status", {}))


def writes(api: FakeApiServer) -> list[tuple[str, str]]:
    return [(call.verb, call.plural) for call in api.writes if call.plural in KINDS]


async def test_objects_exported_to_kubernetes_stay_in_sync_with_cilia_state(stage: Harness, api: FakeApiServer) -> None:
    api.apply(node("one.lan"), node("two"), pod("shop/web-0", "one.lan", app="web"))
    async with (
        stage.inside("ipam"),
        stage.inside("identity"),
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), **ON),
    ):
        one, two = await register(stage.bus, "one.lan"), await register(stage.bus, "two", 2)
        row = await publish(stage, one, "shop/web-0", 1, app="web")
        first = await wait_until(lambda: status(api, "shop/web-0"))
        assert first["networking"] == {"addressing": [{"ipv4": row.ipv4}], "node": "192.0.2.1"}
        identity = await wait_until(lambda: api.get("CiliumIdentity", str(first["identity"]["id"])))
        assert identity["security-labels"]["k8s:app"] == "web"

        api.apply(api.get("CiliumEndpoint", "shop/web-0") | {"status": {"state": "scribbled"}})
        await wait_until(lambda: status(api, "shop/web-0") == first)
        moved = RegisterNode(one.node.name, "192.0.2.7", incarnation=one.incarnation, in_kubernetes="one.lan")
        await stage.bus.request(stage.bus.subjects.request("ipam", "register"), moved, Registered)
        await wait_until(lambda: status(api, "shop/web-0")["networking"]["node"] == "192.0.2.7")

        api.delete("Pod", "shop/web-0")  # it returns elsewhere, and its former row lingers
        api.apply(pod("shop/web-0", "two", app="web"))
        await publish(stage, two, "shop/web-0", 5, app="web")
        await wait_until(lambda: status(api, "shop/web-0").get("id") == 5)
        (owner,) = api.get("CiliumEndpoint", "shop/web-0")["metadata"]["ownerReferences"]
        assert owner["uid"] == api.get("Pod", "shop/web-0")["metadata"]["uid"]

        await wait_until(lambda: api.all("CiliumNode").keys() == {"one.lan", "two"})
        await stage.bus.request(
            stage.bus.subjects.request("ipam", "unregister"), UnregisterNode(one.node.name), Revised
        )
        await wait_until(lambda: api.all("CiliumNode").keys() == {"two"})
        assert status(api, "shop/web-0")["id"] == 5


async def test_new_leader_exports_only_changed_objects_to_kubernetes(stage: Harness, api: FakeApiServer) -> None:
    """The exporter writes nothing when idle, and does not react to its own writes."""
    api.apply(node("one"), pod("shop/web", "one"), pod("shop/db", "one"))
    async with stage.inside("ipam"), stage.inside("identity"):
        one = await register(stage.bus, "one")
        await publish(stage, one, "shop/web", 1)
        async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), **ON):
            await wait_until(lambda: status(api, "shop/web") and api.all("CiliumIdentity") and api.all("CiliumNode"))
        assert sorted(writes(api)) == [("create", kind) for kind in KINDS]
        api.calls.clear()
        api.apply(exported("CiliumIdentity", "4711", {}), exported("CiliumEndpoint", "shop/left", {MANAGER: "true"}))
        async with stage.inside("kubernetes", "b", api_kubeconfig=str(api.kubeconfig), **ON):
            await wait_until(lambda: not api.get("CiliumEndpoint", "shop/left"))
            await publish(stage, one, "shop/db", 2)
            await wait_until(lambda: status(api, "shop/db"))
    assert writes(api) == [("delete", "ciliumendpoints"), ("create", "ciliumendpoints")]


async def test_exported_kubernetes_objects_are_not_pruned_while_source_state_is_missing(
    stage: Harness, api: FakeApiServer
) -> None:
    api.apply(exported("CiliumIdentity", "4711", {MANAGER: "true"}))
    async with stage.inside("ipam"), stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), **ON):
        await wait_until(lambda: len(api.all("CustomResourceDefinition")) == len(DEFINITIONS))
        await register(stage.bus, "one")
        assert writes(api) == []
        async with stage.inside("identity"):
            await wait_until(lambda: not api.all("CiliumIdentity"))
