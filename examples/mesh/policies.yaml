# Policies of the cluster east, in a mesh with west and lab. cases.yaml says what they do:
#   cilia policy test examples/mesh/cases.yaml --policies examples/mesh/policies.yaml
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: db, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: db}}
  ingress:
  - fromEndpoints:
    - matchLabels: {app: web}  # without a cluster label, this matches only local pods
    - matchLabels: {app: web, io.cilium.k8s.policy.cluster: west}
    toPorts: [{ports: [{port: "5432", protocol: TCP}]}]
---
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: nothing-from-lab}
spec:
  endpointSelector: {}
  enableDefaultDeny: {ingress: false}
  ingressDeny:
  - fromEndpoints:  # all pods of lab, also those that it doesn't export
    - matchLabels: {io.cilium.k8s.policy.cluster: lab}
