"""The loadbalancer's in-memory indexes of etcd: objects, allocations, pods and nodes. No I/O."""
