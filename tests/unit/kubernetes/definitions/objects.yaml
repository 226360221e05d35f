# Sound objects that have every field of their kinds; corpus.py damages them at each place.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: peers, namespace: x}
spec:
  description: every kind of peer
  labels: [{key: a, value: b, source: k8s}]
  log: {value: text}
  enableDefaultDeny: {ingress: true, egress: false}
  endpointSelector:
    matchLabels: {app: web}
    matchExpressions: [{key: "k8s:tier", operator: In, values: [front]}, {key: old, operator: DoesNotExist}]
  ingress:
    - fromEndpoints: [{matchLabels: {app: db}}]
      fromRequires: []
      toPorts: [{ports: [{port: "80", endPort: 90, protocol: TCP}, {port: 53}, {port: http}, {protocol: VRRP}]}]
      authentication: {mode: required}
    - fromCIDR: [10.0.0.0/8, "fd00::1"]
      icmps: [{fields: [{type: 8}, {family: IPv6, type: EchoRequest}]}]
    - fromNodes: [{}]
  ingressDeny:
    - fromEntities: [world]
      toPorts: [{ports: [{port: "22"}]}]
  egress:
    - toCIDRSet: [{cidr: 10.0.0.0/8, except: [10.1.0.0/16]}, {cidrGroupRef: offices}, {cidrGroupSelector: {}}]
    - toServices:
        - k8sService: {serviceName: db, namespace: x}
        - k8sServiceSelector: {selector: {}, namespace: x}
  egressDeny:
    - toGroups: [{aws: {labels: {a: b}, region: here}}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: unenforced, namespace: x}
spec:
  endpointSelector: {}
  egress:
    - toFQDNs: [{matchName: example.org}]
      toPorts:
        - ports: [{port: "53", protocol: UDP}]
          rules: {dns: [{matchPattern: "*.example.org"}]}
        - ports: [{port: 443, protocol: tcp}]
          serverNames: [example.org]
          terminatingTLS: {secret: {name: key, namespace: x}, certificate: tls.crt}
          originatingTLS: {secret: {name: authority}, trustedCA: ca.crt}
          rules:
            http: [{path: /, method: GET, host: a, headers: [X-A], headerMatches: [{name: B, value: c, mismatch: LOG}]}]
        - listener: {name: one, priority: 1, envoyConfig: {kind: CiliumEnvoyConfig, name: two}}
---
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: several}
spec: {nodeSelector: {}, ingress: [{}]}
specs:
  - endpointSelector: {}
    egress: [{toEntities: [cluster], toPorts: [{ports: [{port: "80"}]}]}]
---
apiVersion: cilium.io/v2alpha1
kind: CiliumCIDRGroup
metadata: {name: offices}
spec: {externalCIDRs: [192.0.2.0/24, 198.51.100.1]}
---
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: public}
spec:
  blocks: [{cidr: 192.0.2.0/24}, {start: 198.51.100.1, stop: 198.51.100.9}, {start: "2001:db8::1"}]
  serviceSelector: {matchLabels: {public: "yes"}}
  allowFirstLastIPs: "No"
  disabled: false
  announce: true
