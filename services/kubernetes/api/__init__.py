"""Kubernetes' API server, as far as we speak to it. Nothing here knows what the objects mean.

===========  =====================================================================================
config       where it is, and how long it is waited for
resources    kinds of objects, and their paths
objects      what all objects, lists and events of a watch have in common
errors       its refusals
credentials  who we are, from a kubeconfig or the pod's service account
client       one request: servers in turn, new credentials, ``Retry-After``
writer       requests that change something, as long as we lead
store        objects of one kind as we know them, and who wants to hear of changes; pure
reflector    the loop that lists and watches one kind into a store
===========  =====================================================================================
"""
