"""Configures the gateway replicas that run on this node, and reports what they serve."""
