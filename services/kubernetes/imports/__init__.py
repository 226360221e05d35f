"""Imports policies, Services, EndpointSlices and pools from Kubernetes, and writes status back.

An object's *owner* is the component that stores it: policy or loadbalancer.

============  =====================================================================================
objects       converts an object into the document that its owner stores; no I/O
services      converts a Service, leaving out unsupported parts; no I/O
slices        converts an EndpointSlice; no I/O
sources       desired state: the reflectors of all kinds, indexed by the owners' keys
inventory     actual state: the imported objects in etcd
owners        fenced requests to the two owners
importer      loop that sends the differences to an owner
survey        loop that polls how many nodes enforce each policy
conditions    computes an object's desired status; no I/O
status        loop that writes status and Events
rounds        queue of keys that a loop processes in batches
============  =====================================================================================
"""
