"""Gateway API and Ingress: parsing, resolution and request matching. No I/O."""
