# Flux installs Cilium with inline values. Pods are routed natively, and BGP announces the Services.
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: cilium, namespace: kube-system}
spec:
  interval: 30m
  chartRef: {kind: OCIRepository, name: cilium}
  values:
    routingMode: native
    autoDirectNodeRoutes: true
    ipv4NativeRoutingCIDR: 10.60.0.0/16
    ipam: {mode: kubernetes}
    devices: eth+
    kubeProxyReplacement: true
    socketLB: {enabled: true, hostNamespaceOnly: true}
    loadBalancer: {mode: dsr, algorithm: maglev}
    bgpControlPlane: {enabled: true}
    pmtuDiscovery: {enabled: true}
    bpf: {masquerade: true}
    cni: {exclusive: false}
    envoy: {enabled: false}
    operator: {replicas: 2}
