"""Issues and renews the TLS certificates of a Cilia installation on Kubernetes.

The *issuer*, which does this, is part of the manager in each server pod.

Issuers keep all their state in the API server, so they need no leader election.

============  ====================================================================================
certificates  decides when to renew a certificate, and issues the new one; no I/O
secrets       the CAs, and the credentials of the components and the admin
members       the nodes that may have a certificate
issuer        issues the pod's and the nodes' certificates, and writes the users of NATS
============  ====================================================================================
"""
