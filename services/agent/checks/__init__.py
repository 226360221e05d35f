"""Health checks of services: this node's of backends, and outside balancers' of this node."""
