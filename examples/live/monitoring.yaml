# The monitoring pod in the namespace edge may connect to port 80 of every pod in the shop.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: monitoring
  namespace: shop
spec:
  endpointSelector: {}
  ingress:
  - fromEndpoints:
    - matchLabels:
        k8s:io.kubernetes.pod.namespace: edge
        app: monitoring
    toPorts:
    - ports:
      - port: "80"
        protocol: TCP
