apiVersion: cilium.io/v2alpha1
kind: CiliumLoadBalancerIPPool
metadata: {name: office, namespace: kube-system}
spec:
  blocks: [{cidr: 192.0.2.192/27}]
  allowFirstLastIPs: "No"
  serviceSelector: {matchLabels: {}}
---
apiVersion: cilium.io/v2alpha1
kind: CiliumL2AnnouncementPolicy
metadata:
  name: office
  namespace: kube-system
  annotations: {argocd.argoproj.io/sync-wave: "2"}
spec:
  interfaces: ['^(eno|eth)\d+$']
  loadBalancerIPs: true
  nodeSelector: {matchLabels: {}, matchExpressions: []}
  serviceSelector: {matchLabels: {}}
