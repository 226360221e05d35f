cluster: {name: east, id: 4}
routingMode: native
autoDirectNodeRoutes: true
ipv4NativeRoutingCIDR: 10.62.0.0/16
ipam: {mode: kubernetes}
kubeProxyReplacement: true
bgpControlPlane: {enabled: true, secretsNamespace: {name: network-secrets}}
gatewayAPI: {enabled: true}
resources: {requests: {memory: 400Mi}}
prometheus: {enabled: true, serviceMonitor: {enabled: true}}
