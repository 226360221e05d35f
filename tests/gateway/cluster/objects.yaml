apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: gateways}
spec:
  blocks: [{cidr: 172.31.201.0/28}, {cidr: "fd00:31::c900/124"}]
  announce: true
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: grpc, port: 9000}
  - {name: udp, port: 5300, protocol: UDP}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: main, namespace: edge}
spec:
  gatewayClassName: cilium
  addresses: [{value: 172.31.201.9}, {value: "fd00:31::c909"}]
  listeners:
  - {name: http, port: 80, protocol: HTTP, allowedRoutes: &all {namespaces: {from: All}}}
  - {name: https, port: 443, protocol: HTTPS, allowedRoutes: *all, tls: {certificateRefs: [{name: shop}]}}
  - {name: tcp, port: 7000, protocol: TCP, allowedRoutes: *all}
  - {name: udp, port: 5300, protocol: UDP, allowedRoutes: *all}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: storefront, namespace: shop}
spec:
  parentRefs: [{name: main, namespace: edge}]
  hostnames: [shop.test]
  rules: [{backendRefs: [{name: web, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: echo, namespace: shop}
spec:
  parentRefs: [{name: main, namespace: edge}]
  hostnames: [grpc.test]
  rules: [{matches: [{method: {service: Echo, method: Chat}}], backendRefs: [{name: web, port: 9000}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: stream, namespace: shop}
spec:
  parentRefs: [{name: main, namespace: edge, sectionName: tcp}]
  rules: [{backendRefs: [{name: web, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: datagrams, namespace: shop}
spec:
  parentRefs: [{name: main, namespace: edge, sectionName: udp}]
  rules: [{backendRefs: [{name: web, port: 5300}]}]
