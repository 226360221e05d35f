"""Imports policies, Services and related objects from Kubernetes, and writes status back.

An object's *owner* is the component that stores it: policy or loadbalancer.

============  =====================================================================================
objects       converts an object into the document that its owner stores; no I/O
services      converts a Service, leaving out unsupported parts; no I/O
slices        converts an EndpointSlice; no I/O
gateways      watches and converts the objects of Gateway API and Ingresses
sources       desired state: all watched Kubernetes objects, indexed by their keys in Cilia
inventory     actual state: the imported objects in etcd
owners        sends requests to the policy and loadbalancer components
importer      loop that sends the differences to an owner
enforcement   loop that polls how many nodes enforce each policy
conditions    computes an object's desired status; no I/O
status        loop that writes status and Events
batch_queue   queue of keys that a loop processes in batches
============  =====================================================================================
"""
