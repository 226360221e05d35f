# Only the frontends of the clusters local and west may connect to the catalog.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: catalog-of-the-mesh
  namespace: shop
spec:
  endpointSelector:
    matchLabels: {app: catalog}
  ingress:
    - fromEndpoints:
        - matchLabels: {app: frontend}
          matchExpressions:
            - {key: io.cilium.k8s.policy.cluster, operator: In, values: [local, west]}
