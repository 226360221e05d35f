# A class of its own, annotations for other controllers, namespaces chosen by name, and a cluster-wide policy.
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: cilium-staff}
spec:
  controllerName: io.cilium/gateway-controller
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: staff, namespace: doors, annotations: {cert-manager.io/cluster-issuer: acme}}
spec:
  gatewayClassName: cilium-staff
  infrastructure: {annotations: {service.beta.kubernetes.io/aws-load-balancer-scheme: internal}}
  listeners:
  - name: names
    protocol: HTTPS
    port: 443
    hostname: "*.example.com"
    tls: {mode: Terminate, certificateRefs: [{group: "", kind: Secret, name: wildcard}]}
    allowedRoutes:
      namespaces:
        from: Selector
        selector: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: [platform]}]}
---
apiVersion: v1
kind: Service
metadata: {name: app, namespace: platform}
spec:
  selector: {app: app}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: https, port: 443, targetPort: 8443}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: graphs, namespace: platform}
spec:
  parentRefs: [{name: staff, namespace: doors}]
  hostnames: [graphs.example.com]
  rules: [{backendRefs: [{name: app, port: 80}]}]
---
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: from-gateways}
spec:
  endpointSelector:
    matchExpressions: [{key: io.kubernetes.pod.namespace, operator: In, values: [platform]}]
  ingress: [{fromEntities: [ingress]}]
