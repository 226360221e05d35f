# Argo CD installs Cilium with a tunnel. ARP announces the Services on selected devices.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: cni, namespace: argocd}
spec:
  project: default
  destination: {name: in-cluster, namespace: kube-system}
  source:
    repoURL: https://helm.cilium.io
    chart: cilium
    targetRevision: 1.19.*
    helm:
      values: |
        routingMode: tunnel
        kubeProxyReplacement: true
        l2announcements: {enabled: true, leaseDuration: 10s}
        loadBalancer: {acceleration: best-effort}
        ipam:
          operator: {clusterPoolIPv4PodCIDRList: [10.63.0.0/16], clusterPoolIPv4MaskSize: 25}
      parameters: [{name: MTU, value: "9000"}]
