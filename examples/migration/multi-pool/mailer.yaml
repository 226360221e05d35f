apiVersion: cilium.io/v2alpha1
kind: CiliumPodIPPool
metadata: {name: outbound}
spec:
  ipv4: {cidrs: [10.66.0.0/24], maskSize: 28}
---
apiVersion: v1
kind: Namespace
metadata:
  name: mail
  annotations: {ipam.cilium.io/ip-pool: outbound}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: mailer, namespace: mail}
spec:
  endpointSelector: {}
  egress:
    - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
      toPorts:
        - ports: [{port: "53", protocol: ANY}]
          rules: {dns: [{matchPattern: "*"}]}
    - toFQDNs: [{matchName: smtp.example.com}]
