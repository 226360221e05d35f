"""Parses and validates Service, EndpointSlice and LoadBalancer pool manifests. No I/O."""
