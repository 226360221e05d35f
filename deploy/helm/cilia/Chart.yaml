apiVersion: v2
name: cilia
description: eBPF networking, security and observability for containers, driven by small event-driven services
type: application
version: 0.1.0
appVersion: 0.1.0
# From 1.30 on a pod's token says which node it runs on; nodes get their certificates by that.
kubeVersion: ">=1.30.0-0"
