"""Manages Kubernetes installations through the user's ``kubectl`` and ``helm``.

=========  ================================================================
choice     decides whether a command targets a Kubernetes installation
programs   runs kubectl and helm, and reports their errors
objects    the fields of Kubernetes objects that the commands read; no I/O
pods       finds the pods of a component
workloads  finds the Deployments and DaemonSets, and their progress
servers    reads the manager's list of servers
diagnosis  explains why pods are not ready
rollout    waits for the workloads
release    changes the Helm release, unless another tool manages it
placement  chooses the control plane's nodes; refuses a pinned installation
access     reads the admin's credentials, and follows the servers
authority  replaces the certificate authorities
snapshots  downloads and restores snapshots of etcd
web        forwards a port to hubble's web page
=========  ================================================================
"""
