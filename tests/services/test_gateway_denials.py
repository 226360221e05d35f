"""The egress denials that the policy component gives to gateways."""

import asyncio
import json
from contextlib import asynccontextmanager

import msgspec
import pytest
from msgspec.structs import astuple

from cilia.bus.rpc.calls import serve_node
from cilia.contracts.explanations import POLICY_EXPLAIN, ExplainFlow, PeerSelector
from cilia.contracts.gateway_denials import (
    AGENT_DENIALS_WAIT,
    POLICY_GATEWAY_DENIALS,
    DenialsEnforced,
    FetchDenials,
    backends_keys,
)
from cilia.contracts.gateway_labels import GATEWAY_NAME_KEY, replica_labels
from cilia.contracts.gateways import PROBE_PORT
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.keys import Keys
from cilia.contracts.labels import canonical, workload
from cilia.contracts.policies import POLICY_APPLY, ApplyPolicies
from cilia.contracts.realisation import POLICY_KNOWN, WaitKnown
from cilia.contracts.tables import Endpoint, Node
from cilia.envoy.gateway_link import DeniedBackends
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
NAMESPACE = {"toEndpoints": [{}]}
OWN_SERVICE = {"toServices": [{"k8sService": {"serviceName": "cilium-gateway-edge"}}]}
ALL_SERVICES = {"toServices": [{"k8sServiceSelector": {"selector": {}, "namespace": "shop"}}]}


def tcp(port):
    return {"toPorts": [{"ports": [{"port": str(port), "protocol": "TCP"}]}]}


def http(port, **rule):
    return {"toPorts": [tcp(port)["toPorts"][0] | {"rules": {"http": [rule]}}]}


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
    "the entity ingress": ([policy(egress=[GATEWAY], egressDeny=[API | tcp(22)])], ()),
    "ingress and a denial": ([policy(egress=[GATEWAY], egressDeny=[API])], TO_API),
    "the gateway's Service": ([policy(egress=[OWN_SERVICE])], ()),
    "the gateway's label": ([policy(egress=[{"toEndpoints": [{"matchLabels": {GATEWAY_NAME_KEY: "edge"}}]}])], ()),
    "another gateway": ([policy(egress=[{"toEndpoints": [{"matchLabels": {GATEWAY_NAME_KEY: "x"}}]}])], BACKENDS),
    "the own namespace": ([policy(egress=[NAMESPACE])], (LISTED,)),
    "the entity cluster": ([policy(egress=[{"toEntities": ["cluster"]}])], (LISTED,)),
    "cluster and ingress": ([policy(egress=[{"toEntities": ["cluster", "ingress"]}])], ()),
    "the listeners' ports": ([policy(egress=[tcp(80), tcp(7000)])], BACKENDS),
    "all Services, on one port": ([policy(egress=[ALL_SERVICES | tcp(80), ALL_SERVICES | tcp(7000)])], BACKENDS),
    "the backend": ([policy(egress=[API])], (LISTED,)),
    "one port of the backend": ([policy(egress=[API | tcp(8080)])], (UDP, OTHER, LISTED)),
    "some requests to the backend": ([policy(egress=[API | http(8080, path="/a")])], BACKENDS),
    "all requests to the backend": ([policy(egress=[API | http(8080)])], (UDP, OTHER, LISTED)),
    "the backend's Service": ([policy(egress=[{"toServices": [{"k8sService": {"serviceName": "api"}}]}])], (LISTED,)),
    "all listed backends": (
        [policy(egress=[NAMESPACE | tcp(5432), {"toEntities": ["remote-node"]}, {"toCIDR": ["198.51.100.0/24"]}])],
        TO_API,
    ),
    "Baseline Deny": ([policy(egress=[], ingress=[{}]), tiered("Baseline", "Deny")], TO_API),
    "an Admin Accept in default deny": ([policy(egress=[{}]), tiered("Admin", "Accept")], (LISTED,)),
    "an earlier Pass": ([tiered("Admin", "Pass", "Deny")], ()),
    "a Pass to an egressDeny": ([DENIAL, tiered("Admin", "Pass", "Accept")], TO_API),
    "an Admin Accept": ([DENIAL, tiered("Admin", "Accept")], ()),
}


async def apply(stage, *documents, dry_run=False):
    request = ApplyPolicies("\n---\n".join(documents), dry_run=dry_run)
    await stage.bus.call(POLICY_APPLY, request, timeout=PATIENCE_SECONDS)


async def now(stage):
    return await stage.kvstore.put(Keys(stage.cluster).progress("policy"), b"")


async def group_of_web(stage, node=NODE):
    request = FetchDenials(node, EDGE, BACKENDS, await now(stage))
    groups = (await stage.bus.call(POLICY_GATEWAY_DENIALS, request, timeout=PATIENCE_SECONDS)).groups
    assert [each.identities for each in groups] in ([], [(WEB,)])
    return DeniedBackends(*astuple(groups[0])[1:]) if groups else DeniedBackends(())


async def denied(stage, node=NODE, listener="80:tcp"):
    """Return the backends that the pod web is denied."""
    group = await group_of_web(stage, node)
    return tuple(name for name in BACKENDS if group.denies(name, listener))


async def connects(stage, port=80):
    flow = ExplainFlow(PeerSelector("shop/web"), PeerSelector(EDGE), f"{port}/TCP", at_least=await now(stage))
    return (await stage.bus.call(POLICY_EXPLAIN, flow, timeout=PATIENCE_SECONDS)).egress.allowed


@asynccontextmanager
async def gateway_agent(stage, response):
    """Answer for the gateway's node with ``response[0]``. Yields the requests."""

    async def notified(request):
        requests.append(request)
        return response[0]

    requests = []
    agent = asyncio.create_task(serve_node(stage.bus, NODE, AGENT_DENIALS_WAIT.handled_by(notified)))
    try:
        yield requests
    finally:
        await end(agent)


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


async def test_gateway_gets_the_egress_verdict_of_each_backend_unless_a_rule_names_it(stage, gateway):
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
    assert await denied(stage) == TO_API  # the next pod may start while the component is down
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

    async with gateway_agent(stage, [DenialsEnforced()]) as requests:
        assert await denied(stage) == ()
        await apply(stage, DENIAL)
        await wait_until(lambda: requests)
        assert NODE in await confirming(WEB)
        await apply(stage, policy(egress=[NAMESPACE]))
        assert await denied(stage) == (LISTED,)
        assert NODE in await confirming(WEB)


async def test_rule_that_names_one_listener_opens_no_backend_on_another(stage, gateway):
    await apply(stage, policy(egress=[GATEWAY | tcp(80), NAMESPACE], egressDeny=[API | tcp(81)]))
    assert await denied(stage) == (OTHER,)
    assert await denied(stage, listener="7000:tcp") == (OTHER, LISTED)
    assert (await group_of_web(stage)).backends == (OTHER,)  # all that a replica of 0.4 reads


async def test_rule_for_a_backend_admits_to_the_gateway_once_it_has_the_denials(stage, gateway):
    async def is_closed():
        return not await connects(stage)

    async with gateway_agent(stage, response := [DenialsEnforced("its replica is frozen")]) as requests:
        await apply(stage, policy(egress=[API]))
        assert await denied(stage) == (LISTED,)
        await wait_until(lambda: sum(each.timeout_seconds > 0 for each in requests) > 1)
        assert await is_closed()
        response[0] = DenialsEnforced()
        await wait_until(lambda: connects(stage))
        assert [await connects(stage, 7000), await connects(stage, PROBE_PORT)] == [True, False]
        assert await denied(stage) == (LISTED,)
        await apply(stage, policy(egress=[API], egressDeny=[GATEWAY]))
        assert await is_closed()
        response[0] = DenialsEnforced("its replica is frozen")
        await apply(stage, policy(egress=[{"toEndpoints": [{"matchLabels": {"app": "other"}}]}]))
        await wait_until(is_closed)
        assert await denied(stage) == BACKENDS


async def test_admission_never_lifts_the_http_rules_of_a_rule_that_names_the_gateway(stage, gateway):
    for_all = json.loads(policy("all", egress=[API]))
    for_all["spec"]["endpointSelector"] = {}
    async with gateway_agent(stage, [DenialsEnforced(checks_listeners=True)]):
        await apply(stage, json.dumps(for_all), policy(egress=[GATEWAY | http(80, path="/a")]))
        await stage.bus.call(POLICY_GATEWAY_DENIALS, FetchDenials(NODE, EDGE, BACKENDS, await now(stage)))
        await wait_until(lambda: connects(stage, 7000))
    for client, is_allowed in (("web", False), ("db", True)):
        flow = ExplainFlow(
            PeerSelector(f"shop/{client}"), PeerSelector(EDGE), "80/TCP", request=HttpRequest("GET", "/b")
        )
        assert (await stage.bus.call(POLICY_EXPLAIN, flow)).egress.allowed is is_allowed


async def test_replica_of_the_last_release_delays_an_admission_that_it_cannot_check(stage, gateway):
    async with gateway_agent(stage, response := [DenialsEnforced()]) as requests:
        await apply(stage, policy(egress=[GATEWAY | tcp(80), API]))
        await denied(stage)
        await wait_until(lambda: sum(each.timeout_seconds > 0 for each in requests) > 1)
        assert not await connects(stage, 7000)
        response[0] = DenialsEnforced(checks_listeners=True)
        await wait_until(lambda: connects(stage, 7000))


async def test_client_of_another_namespace_stays_denied_while_its_node_may_still_connect(stage, gateway):
    async def listed():
        request = FetchDenials(NODE, EDGE, BACKENDS, await now(stage))
        return [each.identities for each in (await stage.bus.call(POLICY_GATEWAY_DENIALS, request)).groups]

    def for_guest(*rules):
        return policy("guest", egress=rules).replace('"shop"', '"lab"')

    keys, guest = Keys(stage.cluster), Endpoint("n1", 8, 301, "10.0.0.8", "", "lab", "guest")
    await stage.kvstore.put(keys.identity(301), canonical(workload("lab", {"app": "guest"})).encode())
    await stage.kvstore.put(keys.endpoint("n1", 8), msgspec.json.encode(guest))
    await apply(stage, for_guest(tcp(22)))
    assert await listed() == []
    await apply(stage, for_guest(tcp(80)))
    assert await listed() == [(301,)]
    await apply(stage, for_guest(tcp(22)))
    assert await listed() == [(301,)]


async def test_only_a_node_with_a_replica_has_stored_backends(stage, gateway):
    async def has_no_record():
        return not (await stage.kvstore.range(backends_keys(Keys(stage.cluster))))[0]

    with pytest.raises(Refused, match="node n1 has no replica of the gateway"):
        await denied(stage, "n1")
    await denied(stage)
    assert not await has_no_record()
    await stage.kvstore.delete(Keys(stage.cluster).endpoint(NODE, 9))
    await wait_until(has_no_record)


async def test_draining_gateway_keeps_a_default_deny_after_its_service_is_deleted(stage, gateway, cilia):
    await apply(stage, policy(egress=[NAMESPACE]))
    await cilia("delete service cilium-gateway-edge -n shop")
    assert await denied(stage) == (LISTED,)
