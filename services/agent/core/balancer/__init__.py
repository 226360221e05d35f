"""Programs the cluster's Services and their backends into the load balancer's BPF maps."""
