apiVersion: cilium.io/v2alpha1
kind: CiliumLoadBalancerIPPool
metadata: {name: lan}
spec:
  blocks: [{start: 192.0.2.200, stop: 192.0.2.219}]
  allowFirstLastIPs: "Yes"
---
apiVersion: cilium.io/v2alpha1
kind: CiliumL2AnnouncementPolicy
metadata: {name: lan}
spec:
  loadBalancerIPs: true
  externalIPs: true
  nodeSelector:
    matchLabels: {kubernetes.io/os: linux}
