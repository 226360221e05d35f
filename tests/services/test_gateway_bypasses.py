"""The warnings about routes that lead around egress denials, from the real components."""

import json

import msgspec
import pytest

from cilia.client.status.checks import check_policies
from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.inspection import POLICY_STATES, POLICY_SUMMARY, InspectPolicies
from cilia.contracts.keys import Keys
from cilia.contracts.labels import canonical
from cilia.contracts.messages import Empty
from cilia.contracts.policies import POLICY_APPLY, ApplyPolicies
from cilia.contracts.tables import Endpoint
from cilia.errors import Unavailable
from laboratory.wait import PATIENCE_SECONDS, wait_until
from tests.services.test_object_commands import cilia as cilia
from tests.services.test_policy_explain import N1, place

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
endpoints: [{addresses: [10.0.0.3]}, {addresses: [198.51.100.7]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec:
  gatewayClassName: cilium
  listeners: [{name: a, port: 80, protocol: HTTP}, {name: b, port: 7000, protocol: TCP}, {name: c, port: 53, protocol: UDP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: api, namespace: shop}
spec:
  parentRefs: [{name: edge}]
  rules:
  - filters: [{type: RequestMirror, requestMirror: {backendRef: {name: api, port: 81}}}]
    backendRefs: [{name: api, port: 80}, {name: api, port: 82, weight: 0}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: raw, namespace: shop}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: api, port: 80, weight: 9}, {name: listed, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: dns, namespace: shop}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: api, port: 53}]}]}
"""
HTTP, MIRROR, TCP, UDP = TO_API = "HTTPRoute api:80", "HTTPRoute api:81", "TCPRoute api:80", "UDPRoute api:53"
LISTED = "TCPRoute listed:80"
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
    "the pod's port": ([policy(egressDeny=[API | tcp(8080)])], (HTTP, TCP)),
    "the Service's port": ([policy(egressDeny=[API | tcp(80)])], ()),
    "a port of any peer": ([policy(egressDeny=[tcp(81)])], (MIRROR,)),
    "toServices": ([policy(egressDeny=[{"toServices": [{"k8sService": {"serviceName": "api"}}]}])], TO_API),
    "a listed pod": ([policy(egressDeny=[{"toEndpoints": [{"matchLabels": {"app": "db"}}]} | tcp(5432)])], (LISTED,)),
    "a listed address": ([policy(egressDeny=[{"toCIDR": ["198.51.100.0/24"]}])], (LISTED,)),
    "another address": ([policy(egressDeny=[{"toCIDR": ["203.0.113.0/24"]}])], ()),
    "one denied listener": ([policy(egressDeny=[API, GATEWAY | tcp(80)])], (TCP, UDP)),
    "a denied gateway": ([policy(egressDeny=[API, GATEWAY])], ()),
    "a closed backend": ([DENIAL, policy("api", ingress=[{}])], ()),
    "no client": ([policy("absent", egressDeny=[API])], ()),
    "default deny": ([policy(egress=[GATEWAY], egressDeny=[API | tcp(22)])], ()),
    "Baseline Deny": ([tiered("Baseline", "Deny")], ()),
    "an earlier Pass": ([tiered("Admin", "Pass", "Deny")], ()),
    "an Admin Accept": ([DENIAL, tiered("Admin", "Accept")], ()),
}


def routes_in(warnings):
    found = (each.partition("is bypassed by ")[2] for each in warnings)
    return tuple(f"{each.split('/')[0]} {each.split('Service shop/')[1].split()[0]}" for each in found if each)


async def apply(stage, *documents, dry_run=False):
    request = ApplyPolicies("\n---\n".join(documents), dry_run=dry_run)
    changed = await stage.bus.call(POLICY_APPLY, request, timeout=PATIENCE_SECONDS)
    return [text for each in changed.changes for text in each.warnings]


async def status(stage):
    checks = check_policies(await stage.bus.call(POLICY_SUMMARY, Empty(), timeout=PATIENCE_SECONDS))
    return [each.detail for each in checks if each.part == "egress denials"]


@pytest.fixture
async def pods(stage, monkeypatch):
    for limit in ("APPLY_SECONDS", "STATUS_SECONDS"):
        monkeypatch.setattr(f"services.policy.inspection.bypasses.{limit}", PATIENCE_SECONDS)
    monkeypatch.setattr("services.policy.inspection.bypasses.TURN_SECONDS", 0.0005)
    await place(stage, 1, "api", ("http", "TCP", 8080))
    await place(stage, 2, "web")
    await place(stage, 3, "db")
    keys, replica = Keys(stage.cluster), Endpoint(N1, 9, 300, "10.0.0.9", "", "shop", "replica")
    await stage.kvstore.put(keys.identity(300), canonical(replica_labels("shop/cilium-gateway-edge")).encode())
    await stage.kvstore.put(keys.endpoint(N1, 9), msgspec.json.encode(replica))


async def test_apply_and_status_name_exactly_the_routes_around_explicit_denials(stage, pods, cilia):
    async def status_names(routes):
        return routes_in(await status(stage)) == routes

    assert await apply(stage, DENIAL) == []
    await cilia("apply -f -", OBJECTS)
    await wait_until(lambda: status_names(TO_API))
    request = InspectPolicies(("CiliumNetworkPolicy/shop/web",), counts_nodes=True)
    (state,) = (await stage.bus.call(POLICY_STATES, request)).states.values()
    assert state.warnings[0] == (
        "spec.egressDeny[0] is bypassed by HTTPRoute/shop/api: pods of identity 257 in shop can reach the Service "
        "shop/api:80 through port 80/TCP of the gateway shop/cilium-gateway-edge; deny that port too, or move the route"
    )
    await apply(stage, policy(), tiered("Admin", "Pass"))  # only the first of its kind waits for all replicas
    await wait_until(lambda: status_names(()))
    found = {name: routes_in(await apply(stage, *texts, dry_run=True)) for name, (texts, _) in CASES.items()}
    assert found == {name: routes for name, (_, routes) in CASES.items()}


async def test_unreadable_routes_are_reported_only_while_a_denial_needs_them(stage, pods, cilia, monkeypatch):
    async def fail(*_):
        raise Unavailable("loadbalancer", "it is down")

    monkeypatch.setattr("services.policy.inspection.route_backends._read", fail)
    assert (await apply(stage, policy()), await status(stage)) == ([], [])
    (warning,) = await apply(stage, DENIAL)
    assert "failed to check all routes" in warning
    assert await wait_until(lambda: status(stage)) == [warning]
