"""Issues and renews the TLS certificates of a Cilia installation on Kubernetes.

The process that does this, the *issuer*, runs next to each NATS server.

Issuers keep all their state in the API server, so they need no leader election.

============  ====================================================================================
certificates  decides when to renew a certificate, and issues the new one; no I/O
secrets       the CAs, and the credentials of etcd, the components and the admin
roster        the nodes that may have a certificate
issuer        the loops that maintain the Secrets, and configure permissions in NATS and etcd
requests      handles a node's certificate request
applicant     the process next to each agent that sends the certificate request
etcd          adds and replaces etcd's members
============  ====================================================================================
"""
