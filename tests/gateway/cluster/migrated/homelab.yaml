# Three Gateways, whose addresses have the old annotation. The public one exposes only a webhook.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: doors}
spec:
  gatewayClassName: cilium
  infrastructure: {annotations: {io.cilium/lb-ipam-ips: 172.31.201.11}}
  listeners:
  - name: names
    protocol: HTTPS
    port: 443
    hostname: "*.example.com"
    tls: {mode: Terminate, certificateRefs: [{group: "", kind: Secret, name: wildcard}]}
    allowedRoutes:
      namespaces: {from: All}
  - name: apex
    protocol: HTTPS
    port: 443
    hostname: "example.com"
    tls: {mode: Terminate, certificateRefs: [{group: "", kind: Secret, name: wildcard}]}
    allowedRoutes:
      namespaces: {from: All}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: private, namespace: doors}
spec:
  gatewayClassName: cilium
  infrastructure: {annotations: {io.cilium/lb-ipam-ips: 172.31.201.12}}
  listeners:
  - name: names
    protocol: HTTPS
    port: 443
    hostname: "*.example.com"
    tls: {mode: Terminate, certificateRefs: [{group: "", kind: Secret, name: wildcard}]}
    allowedRoutes:
      namespaces: {from: All}
  - name: apex
    protocol: HTTPS
    port: 443
    hostname: "example.com"
    tls: {mode: Terminate, certificateRefs: [{group: "", kind: Secret, name: wildcard}]}
  - {name: broker, protocol: TCP, port: 1883, allowedRoutes: {namespaces: {from: All}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: appliances, namespace: doors}
spec:
  gatewayClassName: cilium
  infrastructure: {annotations: {io.cilium/lb-ipam-ips: 172.31.201.13}}
  listeners:
  - name: sealed
    protocol: TLS
    port: 443
    hostname: "storage.example.com"
    tls: {mode: Passthrough}
    allowedRoutes:
      namespaces: {from: All}
---
apiVersion: v1
kind: Service
metadata: {name: app, namespace: homelab}
spec:
  selector: {app: app}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: https, port: 443, targetPort: 8443}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: hook, namespace: homelab}
spec:
  parentRefs: [{name: public, namespace: doors}]
  hostnames: [deploy.example.com]
  rules: [{matches: [{path: {type: PathPrefix, value: /hook}}], backendRefs: [{name: app, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: console, namespace: homelab}
spec:
  parentRefs: [{name: private, namespace: doors}]
  hostnames: [deploy.example.com]
  rules: [{backendRefs: [{name: app, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TCPRoute
metadata: {name: broker, namespace: homelab}
spec:
  parentRefs: [{name: private, namespace: doors, sectionName: broker}]
  rules: [{backendRefs: [{name: app, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: storage, namespace: homelab}
spec:
  parentRefs: [{name: appliances, namespace: doors}]
  hostnames: [storage.example.com]
  rules: [{backendRefs: [{name: app, port: 443}]}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: app, namespace: homelab}
spec:
  endpointSelector: {matchLabels: {app: app}}
  ingress:
  - fromEntities: [host, remote-node, ingress]
    toPorts: [{ports: [{port: "8080", protocol: TCP}, {port: "8443", protocol: TCP}]}]
