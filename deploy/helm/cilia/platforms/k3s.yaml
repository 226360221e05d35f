# Values for k3s. docs/reference/chart.md explains how to create the cluster.
ipam:
  # Match the server's --cluster-cidr.
  ipv4: 10.42.0.0/16/24
