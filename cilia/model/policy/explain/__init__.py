"""Explains why network policies allow or deny a packet or an HTTP request."""
