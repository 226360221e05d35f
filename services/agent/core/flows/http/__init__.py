"""HTTP and TLS flows, from Envoy's access log."""
