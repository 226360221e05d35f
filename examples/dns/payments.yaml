# The cart may look up one name, and connect to the addresses in the answer.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: payments
  namespace: shop
spec:
  endpointSelector:
    matchLabels:
      app: cart
  egress:
  - toCIDR: [198.51.100.10/32]  # the demo's DNS server
    toPorts:
    - ports:
      - port: "53"
        protocol: ANY
      rules:
        dns:
        - matchName: pay.example.test
  - toFQDNs:
    - matchName: pay.example.test
    toPorts:
    - ports:
      - port: "443"
        protocol: TCP
