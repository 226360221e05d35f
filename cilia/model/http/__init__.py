"""How Envoy matches requests under HTTP and TLS rules, and the limits of those rules."""
