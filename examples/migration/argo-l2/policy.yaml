apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: keep-off-the-office-network}
spec:
  endpointSelector: {}
  egress:
    - toEntities: [cluster, kube-apiserver]
    - toCIDRSet: [{cidr: 0.0.0.0/0, except: [192.0.2.0/24]}]
