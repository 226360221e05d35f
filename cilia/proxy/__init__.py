"""What the agent and ``cilia-proxy``, the supervisor of Envoy, have in common."""
