"""Service health checks: probes backends, and responds to probes from external load balancers."""
