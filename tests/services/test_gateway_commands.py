"""``cilia gateway`` against the real loadbalancer and policy components."""

import json

import msgspec

from cilia.cli.commands.sysdump.collection import Collection
from cilia.cli.commands.sysdump.sources import collect_gateways
from cilia.client.session import Session
from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.keys import Keys
from cilia.contracts.labels import canonical
from cilia.contracts.tables import Endpoint
from laboratory.wait import wait_until
from tests.services.test_object_commands import cilia as cilia
from tests.services.test_policy_explain import N1, place
from tests.unit.loadbalancer.world import pool

OBJECTS = """
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec: {selector: {app: api}, ports: [{name: a, port: 80, targetPort: 8080}, {name: b, port: 81}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec:
  gatewayClassName: cilium
  listeners: [{name: http, port: 80, protocol: HTTP}, {name: raw, port: 7000, protocol: TCP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: api, namespace: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{path: {value: /api}}]
    filters:
    - {type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /v2}}}
    - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Key, value: sesame}]}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: api, port: 81}}}
    backendRefs: [{name: api, port: 80}]
  - matches: [{path: {value: /old}, headers: [{name: X-Key, value: sesame}]}]
    filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: foreign, namespace: lab}
spec: {parentRefs: [{name: edge, namespace: shop}], hostnames: [shop.test]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: typo, namespace: shop}
spec: {parentRefs: [{name: egde}], hostnames: [shop.test]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: raw, namespace: shop}
spec:
  parentRefs: [{name: edge}]
  rules: [{backendRefs: [{name: api, port: 80, weight: 3}, {name: gone, port: 80}]}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: all, namespace: shop}
specs:
- endpointSelector: {}
  egress: [{toServices: [{k8sService: {serviceName: cilium-gateway-edge, namespace: shop}}]}]
  ingress:
  - fromEntities: [ingress]
    toPorts: [{ports: [{port: "8080", protocol: TCP}], rules: {http: [{method: GET, path: /v2/.*, headers: [X-Key]}]}}]
- endpointSelector: {matchLabels: {gateway.networking.k8s.io/gateway-name: edge}}
  ingress: [{fromEntities: [all]}]
  ingressDeny: [{fromCIDR: [198.51.100.0/24]}]
"""


async def test_commands_follow_a_request_through_routes_rewrites_and_policy(stage, cilia):
    async def explain(words):
        return json.loads(await cilia(f"gateway explain {words} -o json"))

    async def is_ready():
        return "1/2" in await cilia("gateways")

    assert "has no gateways" in await cilia("gateway explain shop.test", code=1)
    await place(stage, 1, "api")
    await place(stage, 2, "web")
    await cilia("apply -f -", OBJECTS)
    early = await explain("shop.test/api/items")
    assert (early["reason"], early["backends"][0]["policy"]["allowed"]) == ("the gateway has no ready replica", True)

    keys, replica = Keys(stage.cluster), Endpoint(N1, 9, 300, "10.0.0.9", "", "shop", "replica")
    await stage.kvstore.put(keys.identity(300), canonical(replica_labels("shop/cilium-gateway-edge")).encode())
    await stage.kvstore.put(keys.endpoint(N1, 9), msgspec.json.encode(replica))
    await wait_until(is_ready)
    assert "has no address" in (await explain("shop.test/api/items"))["reason"]
    await cilia("apply -f -", json.dumps(pool()))
    text = await cilia("gateway explain shop.test/api/items --from shop/web --expect allowed")
    for expected in ("HTTPRoute/shop/api, rule 0", "/v2/items", "endpoint 10.0.0.1:8080"):
        assert expected in text
    assert "may not connect to this backend directly, but one of its rules names the gateway" in text
    assert "mirror shop/api:81: network policy denies the copy" in text
    assert "traffic to shop/api" in (await explain("shop.test/api/items -X POST"))["reason"]
    await cilia("gateway explain shop.test/api/items --from 198.51.100.7 --expect allowed", code=1)
    assert (await explain("shop.test/old -H X-Key:sesame --gateway shop/edge"))["allowed"]
    missed = (await explain("shop.test/apix"))["other_routes"]
    assert "NotAllowedByListeners" in missed["HTTPRoute/lab/foreign"]
    assert "PathPrefix /api" in missed["HTTPRoute/shop/api"]
    assert "Gateway" in missed["HTTPRoute/shop/typo"]
    stream = await explain("tcp://shop.test:7000")
    assert [(each["weight"], bool(each["problem"])) for each in stream["backends"]] == [(3, False), (1, True)]
    assert not stream["allowed"]

    await cilia("gateway status shop/edge", code=1)
    assert "shop/edge" in await cilia("gateway status shop/egde", code=2)
    assert "NotAllowedByListeners" in await cilia("get httproutes")
    await collect_gateways(Session(stage.bus, "test"), dump := Collection(10))
    saved = dump.files["gateways/shop/cilium-gateway-edge.json"].lower()
    assert (b"x-key" in saved, b"sesame" in saved, dump.failures) == (True, False, {})
    assert "Gateway/shop/edge" in await cilia("delete gateway edge -n shop")
