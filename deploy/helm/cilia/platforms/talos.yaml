# Values for Talos. docs/reference/chart.md explains how to create the cluster.
ipam:
  # Match cluster.network.podSubnets.
  ipv4: 10.244.0.0/16/24
# KubePrism, the load balancer for the API servers on every node.
apiServers: ["https://localhost:7445"]
agent:
  # Talos mounts the BPF file system itself.
  mountBpffs: false
