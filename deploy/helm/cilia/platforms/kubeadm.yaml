# Values for kubeadm. docs/reference/chart.md explains how to create the cluster.
ipam:
  # Match kubeadm's --pod-network-cidr.
  ipv4: 10.244.0.0/16/24
