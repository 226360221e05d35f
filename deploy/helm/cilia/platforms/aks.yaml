# Values for AKS. docs/reference/chart.md explains how to create the cluster.
ipam:
  # AKS reserves 169.254.0.0/16, 172.30.0.0/15 and 192.0.2.0/24. Also avoid the virtual network.
  ipv4: 10.244.0.0/16/24
