"""``cilia-proxy``, which runs and configures Envoy (docs/internals/proxy.md)."""
