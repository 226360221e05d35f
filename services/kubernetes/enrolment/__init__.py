"""Credentials of a cluster in Kubernetes. An issuer runs beside each NATS server.

All that an issuer knows is in the API server, so any number of them agree without an election.

============  ====================================================================================
certificates  when a certificate is due, and its successor; pure
secrets       the authorities, and the credentials of etcd, the services and the admin
roster        the nodes that may have a certificate
issuer        the loops that keep them, and tell nats-server and etcd who may do what
requests      a node's request for its certificate
applicant     the process beside each agent that sends it
============  ====================================================================================
"""
