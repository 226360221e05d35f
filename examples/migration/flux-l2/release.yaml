# Flux takes Cilium's values from a generated ConfigMap. ARP announces the Services.
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: cni}
spec:
  interval: 30m
  chart:
    spec: {chart: cilium, sourceRef: {kind: HelmRepository, name: cilium}}
  valuesFrom: [{kind: ConfigMap, name: cni-values}]
  values:
    hubble: {relay: {enabled: true}}
