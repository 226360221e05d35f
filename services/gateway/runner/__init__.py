"""Runs one replica of a gateway on a node without Kubernetes, independently of the agent."""
