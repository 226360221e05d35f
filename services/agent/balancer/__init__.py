"""Programs the tables of Services and backends into the load balancer's BPF maps."""
