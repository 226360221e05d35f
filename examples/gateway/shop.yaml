# A gateway that sends the requests for shop.example.com to the catalog, which accepts them.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web, namespace: shop}
spec:
  gatewayClassName: cilium
  infrastructure:
    annotations: {service.cilia.io/pool: gateways}
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: catalog, namespace: shop}
spec:
  parentRefs: [{name: web}]
  hostnames: [shop.example.com]
  rules:
  - backendRefs: [{name: catalog, port: 80}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: catalog-from-gateway, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: catalog}}
  enableDefaultDeny: {ingress: false}
  ingress:
  - fromEntities: [ingress]
    toPorts: [{ports: [{port: "80", protocol: TCP}]}]
