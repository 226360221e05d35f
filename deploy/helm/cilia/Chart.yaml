apiVersion: v2
name: cilia
description: eBPF networking, security and observability for containers, driven by small event-driven services
type: application
version: 0.1.0
appVersion: 0.1.0
# From Kubernetes 1.30 on, a pod's token names its node. The issuer needs that name to sign the
# node's certificate.
kubeVersion: ">=1.30.0-0"
