# Plain values. Pods have only IPv6 addresses, which the router learns by BGP.
ipv4: {enabled: false}
ipv6: {enabled: true}
ipam: {mode: kubernetes}
routingMode: native
ipv6NativeRoutingCIDR: 2001:db8:64::/56
enableIPv6Masquerade: false
bgpControlPlane: {enabled: true}
kubeProxyReplacement: true
loadBalancer: {mode: hybrid, acceleration: native}
