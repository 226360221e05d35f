"""Socket-level load balancing: tracks its pods, and destroys sockets whose backend was removed."""
