# Unused addresses in the nodes' subnet, here that of a local cluster. A node answers ARP for each.
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: gateways}
spec:
  blocks: [{cidr: 172.31.201.224/28}]
  announce: true
