"""Code for HTTP and TLS rules that the agent and ``cilia-proxy``, Envoy's supervisor, share."""
