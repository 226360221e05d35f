"""Runs gateways in Kubernetes, and writes the status of Gateway API objects and Ingresses.

==============  ===================================================================================
ownership       decides which objects belong to Cilia's classes; no I/O
conditions      computes an object's desired status; no I/O
status          loop that writes status and Events
manifests       builds a gateway's Deployment, disruption budget, Service and slices; no I/O
merging         merges such a manifest into the existing object; no I/O
managed         watches and writes the objects of one such kind
infrastructure  loop that keeps these objects for each gateway, and takes over Cilium's Service
subsystem       runs the loops on the leader, and creates the classes ``cilium``
==============  ===================================================================================
"""
