# Kustomize renders Cilium's chart. BGP has a password, and Cilium implements a Gateway.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [network.yaml, gateway.yaml]
helmCharts:
  - {name: cilium, repo: "https://helm.cilium.io", namespace: kube-system, valuesFile: values.yaml}
