# Flux substitutes variables. Pods have several pools, and a policy has DNS rules.
apiVersion: kustomize.toolkit.fluxcd.io/v1
kind: Kustomization
metadata: {name: network, namespace: flux-system}
spec:
  interval: 30m
  prune: false
  sourceRef: {kind: GitRepository, name: flux-system}
  postBuild:
    substitute: {SITE_ASN: "65000"}
    substituteFrom: [{kind: ConfigMap, name: site}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: site, namespace: flux-system}
data: {POD_NETWORK: 10.65.0.0/16, PUBLIC_NETWORK: 198.51.100.0/24}
