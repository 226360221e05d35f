# Values for GKE. docs/reference/chart.md explains how to create the cluster.
ipam:
  # Also set ipam.ipv4 to the cluster's pod range and the size of a Node's podCIDR.
  mode: kubernetes
agent:
  paths:
    cniPrograms: /home/kubernetes/bin
# The cluster's DNS server may have started on the platform's own network.
unmanagedPods:
  restart: true
  selector: k8s-app=kube-dns
