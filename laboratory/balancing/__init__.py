"""Load balancing on a local cluster: objects, backends that say who they are, and clients."""
