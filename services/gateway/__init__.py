"""cilia-gateway: one replica of a gateway, which supervises and configures an Envoy."""
