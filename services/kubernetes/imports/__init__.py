"""Imports: Kubernetes' policies, services, slices and pools become Cilia's, and status goes back.

============  =====================================================================================
objects       pure: an object as we keep it, with the document that its owner shall store
services      pure: the same for Service, of which a part may have to be left out
slices        pure: the same for EndpointSlice
sources       desired: the reflectors of all kinds, by the owners' keys
inventory     present: what the owners have stored for us, as etcd says
owners        the two owners, and fenced requests to them
importer      loop: sends an owner the difference
survey        loop: asks on how many nodes policies are in force
conditions    pure: the status that an object should have
status        loop: writes that, and Events
rounds        keys that wait for a loop which takes many together
============  =====================================================================================
"""
