# One Gateway terminates TLS on one unusual port and passes it through on another. A label admits namespaces.
apiVersion: v1
kind: Namespace
metadata: {name: ports, labels: {example.com/exposed: "true"}, annotations: {cilia.io/gateway-labels: "true"}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: single, namespace: doors}
spec:
  gatewayClassName: cilium
  listeners:
  - name: sealed
    protocol: TLS
    port: 4100
    hostname: "*.example.net"
    tls: {mode: Passthrough}
    allowedRoutes:
      namespaces: {from: Selector, selector: {matchLabels: {example.com/exposed: "true"}}}
  - name: open
    protocol: HTTPS
    port: 9443
    hostname: "*.example.com"
    tls: {mode: Terminate, certificateRefs: [{group: "", kind: Secret, name: wildcard}]}
    allowedRoutes:
      namespaces: {from: Selector, selector: {matchLabels: {example.com/exposed: "true"}}}
---
apiVersion: v1
kind: Service
metadata: {name: app, namespace: ports}
spec:
  selector: {app: app}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: https, port: 443, targetPort: 8443}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: photos, namespace: ports}
spec:
  parentRefs: [{name: single, namespace: doors, sectionName: open}]
  hostnames: [photos.example.com]
  rules: [{backendRefs: [{name: app, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TLSRoute
metadata: {name: admin, namespace: ports}
spec:
  parentRefs: [{name: single, namespace: doors, sectionName: sealed}]
  hostnames: [admin.example.net]
  rules: [{backendRefs: [{name: app, port: 443}]}]
