"""Runs containerd, Podman and CNI plugins on the nodes of a local cluster."""
