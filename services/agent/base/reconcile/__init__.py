"""A generic reconciler that keeps a kernel table, such as a BPF map, in its desired state."""
