apiVersion: v2
name: cilia
description: eBPF networking, security and observability for containers, driven by small event-driven services
type: application
# `make reference` copies both from cilia/__init__.py. appVersion is the default tag of the images.
version: 0.4.0
appVersion: 0.4.0
# From Kubernetes 1.30 on, a pod's token names its node. The issuer needs that name to sign the
# node's certificate.
kubeVersion: ">=1.30.0-0"
