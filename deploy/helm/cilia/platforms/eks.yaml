# Values for EKS. docs/reference/chart.md explains how to create the cluster.
ipam:
  # It must not overlap the VPC or the Service network.
  ipv4: 10.244.0.0/16/24
agent:
  paths:
    cniConfiguration: /etc/cni/net.d
    cniPrograms: /opt/cni/bin
# The cluster's DNS server may have started on the platform's own network.
unmanagedPods:
  restart: true
  selector: k8s-app=kube-dns
