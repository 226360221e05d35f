"""Runs the replicas of gateways that the loadbalancer places on this node, without Kubernetes."""
