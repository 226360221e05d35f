"""In-memory indexes of the Services, allocated addresses, pods and nodes in etcd. No I/O."""
