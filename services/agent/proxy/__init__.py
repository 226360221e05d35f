"""The agent's side of HTTP and TLS policy."""
