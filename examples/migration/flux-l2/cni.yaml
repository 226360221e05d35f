routingMode: native
autoDirectNodeRoutes: true
ipv4NativeRoutingCIDR: 10.61.0.0/16
ipam: {mode: kubernetes}
kubeProxyReplacement: true
k8sServiceHost: localhost
k8sServicePort: 7445
l2announcements: {enabled: true}
bpf: {datapathMode: netkit}
bandwidthManager: {enabled: true, bbr: true}
cgroup: {hostRoot: /sys/fs/cgroup, autoMount: {enabled: false}}
hubble:
  relay: {enabled: false}
  metrics: {enabled: [flow, "drop:labelsContext=source_namespace"]}
