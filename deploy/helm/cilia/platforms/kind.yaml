# Values for kind. docs/reference/chart.md explains how to create the cluster.
ipam:
  # Match networking.podSubnet.
  ipv4: 10.244.0.0/16/24
