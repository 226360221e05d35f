"""Passes the HTTP and TLS rules of policies to ``cilia-proxy``, which enforces them with Envoy."""
