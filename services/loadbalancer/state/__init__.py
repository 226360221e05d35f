"""State of etcd, read and indexed: objects, allocations, pods and nodes. Pure."""
