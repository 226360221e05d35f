"""The egress denials that the policy component gives to gateways."""

import asyncio
import json

import msgspec
import pytest

from cilia.bus.rpc.calls import serve_node
from cilia.contracts.gateway_denials import (
    AGENT_DENIALS_WAIT,
    POLICY_GATEWAY_DENIALS,
    DenialsEnforced,
    FetchDenials,
    backends_keys,
)
from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.keys import Keys
from cilia.contracts.labels import canonical
from cilia.contracts.policies import POLICY_APPLY, ApplyPolicies
from cilia.contracts.realisation import POLICY_KNOWN, WaitKnown
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.errors import Refused
from laboratory.wait import PATIENCE_SECONDS, wait_until
from tests.fakes.clock import end
from tests.services.test_object_commands import cilia as cilia
from tests.services.test_policy_explain import place

OBJECTS = """
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec:
  selector: {app: api}
  ports: [{name: a, port: 80, targetPort: http}, {name: b, port: 81}, {name: c, port: 82}, {name: d, port: 53, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: listed, namespace: shop}
spec: {ports: [{name: a, port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: listed-1, namespace: shop, labels: {kubernetes.io/service-name: listed}}
addressType: IPv4
ports: [{name: a, port: 5432}]
endpoints: [{addresses: [10.0.0.3]}, {addresses: [198.51.100.7]}, {addresses: [192.0.2.2]}]
---
apiVersion: v1
kind: Service
metadata: {name: cilium-gateway-edge, namespace: shop}
spec: {ports: [{name: a, port: 80}, {name: b, port: 7000}]}
"""
EDGE, NODE, WEB = "shop/cilium-gateway-edge", "n2", 257
UDP, HTTP, OTHER = TO_API = "shop/api:53:udp", "shop/api:80:tcp", "shop/api:81:tcp"
BACKENDS = (*TO_API, LISTED := "shop/listed:80:tcp")
API = {"toEndpoints": [{"matchLabels": {"app": "api"}}]}
GATEWAY = {"toEntities": ["ingress"]}


def tcp(port):
    return {"toPorts": [{"ports": [{"port": str(port), "protocol": "TCP"}]}]}


def policy(app="web", **rules):
    spec = {"endpointSelector": {"matchLabels": {"app": app}}, "egress": [{"toEntities": ["all"]}], **rules}
    metadata = {"name": app, "namespace": "shop"}
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata, "spec": spec})


def tiered(tier, *actions):
    def pods(app):
        return {"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": app}}}}

    rules = [{"action": each, "to": [pods("api")]} for each in actions]
    head = {"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy"}
    spec = {"tier": tier, "priority": 1, "subject": pods("web"), "egress": rules}
    return json.dumps(head | {"metadata": {"name": "tiered"}, "spec": spec})


DENIAL = policy(egressDeny=[API])
CASES = {
    "egressDeny": ([DENIAL], TO_API),
    "Admin Deny": ([tiered("Admin", "Deny")], TO_API),
    "the pod's port": ([policy(egressDeny=[API | tcp(8080)])], (HTTP,)),
    "the Service's port": ([policy(egressDeny=[API | tcp(80)])], ()),
    "a port of any peer": ([policy(egressDeny=[tcp(81)])], (OTHER,)),
    "toServices": ([policy(egressDeny=[{"toServices": [{"k8sService": {"serviceName": "api"}}]}])], TO_API),
    "a listed pod": ([policy(egressDeny=[{"toEndpoints": [{"matchLabels": {"app": "db"}}]} | tcp(5432)])], (LISTED,)),
    "a listed node": ([policy(egressDeny=[{"toEntities": ["remote-node"]}])], (LISTED,)),
    "a listed address": ([policy(egressDeny=[{"toCIDR": ["198.51.100.0/24"]}])], (LISTED,)),
    "another address": ([policy(egressDeny=[{"toCIDR": ["203.0.113.0/24"]}])], ()),
    "one denied listener": ([policy(egressDeny=[API, GATEWAY | tcp(80)])], TO_API),
    "a denied gateway": ([policy(egressDeny=[API, GATEWAY])], ()),
    "default deny": ([policy(egress=[GATEWAY], egressDeny=[API | tcp(22)])], ()),
    "Baseline Deny": ([tiered("Baseline", "Deny")], ()),
    "an earlier Pass": ([tiered("Admin", "Pass", "Deny")], ()),
    "a Pass to an egressDeny": ([DENIAL, tiered("Admin", "Pass", "Accept")], TO_API),
    "an Admin Accept": ([DENIAL, tiered("Admin", "Accept")], ()),
}


async def apply(stage, *documents, dry_run=False):
    request = ApplyPolicies("\n---\n".join(documents), dry_run=dry_run)
    await stage.bus.call(POLICY_APPLY, request, timeout=PATIENCE_SECONDS)


async def now(stage):
    return await stage.kvstore.put(Keys(stage.cluster).progress("policy"), b"")


async def denied(stage, node=NODE):
    """Return the backends that the pod web is denied."""
    request = FetchDenials(node, EDGE, BACKENDS, await now(stage))
    groups = (await stage.bus.call(POLICY_GATEWAY_DENIALS, request, timeout=PATIENCE_SECONDS)).groups
    assert [each.identities for each in groups] in ([], [(WEB,)])
    return tuple(name for each in groups for name in BACKENDS if (name in each.backends) != each.is_inverted)


@pytest.fixture
async def gateway(stage, cilia, monkeypatch):
    monkeypatch.setattr("services.policy.gateways.requests.TURN_SECONDS", 0)
    monkeypatch.setattr("services.policy.gateways.requests.PRUNE_SECONDS", 0.05)
    await place(stage, 1, "api", ("http", "TCP", 8080))
    await place(stage, 2, "web")
    await place(stage, 3, "db")
    keys, replica = Keys(stage.cluster), Endpoint(NODE, 9, 300, "10.0.0.9", "", "shop", "replica")
    await stage.kvstore.put(keys.identity(300), canonical(replica_labels(EDGE)).encode())
    await stage.kvstore.put(keys.endpoint(NODE, 9), msgspec.json.encode(replica))
    await cilia("apply -f -", OBJECTS)


async def test_gateway_gets_exactly_the_explicit_denials_of_its_backends(stage, gateway):
    found, neutral = {}, (policy(), tiered("Baseline", "Pass"))
    await apply(stage, *neutral)  # the first of its kind would wait for the node's agent
    await stage.kvstore.put(Keys(stage.cluster).node(NODE), msgspec.json.encode(Node(NODE, "192.0.2.2")))
    for name, (texts, _) in CASES.items():
        await apply(stage, *{json.loads(each)["kind"]: each for each in (*neutral, *texts)}.values())
        found[name] = await denied(stage)
    assert found == {name: backends for name, (_, backends) in CASES.items()}


async def test_denials_follow_the_pods_behind_a_service_and_ignore_dry_runs(stage, gateway):
    await apply(stage, DENIAL)
    await apply(stage, policy(), dry_run=True)
    assert await denied(stage) == TO_API
    await stage.kvstore.delete(Keys(stage.cluster).endpoint("n1", 1))
    assert await denied(stage) == ()
    await place(stage, 1, "api")
    assert await denied(stage) == (UDP, OTHER)
    await place(stage, 1, "api", ("http", "TCP", 8080))
    assert await denied(stage) == TO_API


async def test_edits_during_a_computation_never_lift_a_denial(stage, gateway):
    async def edit():
        for number in range(30):
            peer = {
                "matchLabels": {"app": "api"},
                "matchExpressions": [{"key": f"k{number}", "operator": "DoesNotExist"}],
            }
            await apply(stage, policy(egressDeny=[{"toEndpoints": [peer]}]))

    await apply(stage, DENIAL)
    editing = asyncio.create_task(edit())
    while not editing.done():
        assert await denied(stage) == TO_API
    await editing


async def test_gateways_node_is_notified_and_must_confirm_a_denied_pod(stage, gateway):
    async def confirming(identity):
        request = WaitKnown(identity, await now(stage), 0.0, list_confirming=True)
        return (await stage.bus.call(POLICY_KNOWN, request)).confirming

    async def notified(request):
        requests.append(request)
        return DenialsEnforced()

    requests = []
    agent = asyncio.create_task(serve_node(stage.bus, NODE, AGENT_DENIALS_WAIT.handled_by(notified)))
    try:
        assert await denied(stage) == ()
        await apply(stage, DENIAL)
        await wait_until(lambda: requests)
        assert NODE in await confirming(WEB)
    finally:
        await end(agent)


async def test_only_a_node_with_a_replica_has_stored_backends(stage, gateway):
    async def has_no_record():
        return not (await stage.kvstore.range(backends_keys(Keys(stage.cluster))))[0]

    with pytest.raises(Refused, match="node n1 has no replica of the gateway"):
        await denied(stage, "n1")
    await denied(stage)
    assert not await has_no_record()
    await stage.kvstore.delete(Keys(stage.cluster).endpoint(NODE, 9))
    await wait_until(has_no_record)
