# The frontend accepts traffic from the edge gateway, and may connect to the catalog and the cart.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: frontend
  namespace: shop
spec:
  endpointSelector:
    matchLabels:
      app: frontend
  ingress:
  - fromEndpoints:
    - matchLabels:
        k8s:io.kubernetes.pod.namespace: edge
        app: gateway
    toPorts:
    - ports:
      - port: "80"
        protocol: TCP
      - port: "80"     # HTTP/3
        protocol: UDP
  egress:
  - toEndpoints:
    - matchExpressions:
      - key: app
        operator: In
        values: [catalog, cart]
    toPorts:
    - ports:
      - port: "80"
        protocol: TCP
