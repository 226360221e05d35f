"""Programs a node's kernel: BPF, network namespaces and the routing daemon."""
