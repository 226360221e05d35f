apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kube-system
resources: [release.yaml, network.yaml]
configMapGenerator:
  - {name: cni-values, files: [values.yaml=./cni.yaml]}
generatorOptions: {disableNameSuffixHash: true}
