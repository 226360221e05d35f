"""Double of Kubernetes' API server: its HTTP protocol over objects in memory, with faults to order.

=======  =========================================================================================
storage  objects of any kind, their versions and history; pure
patches  the ways in which a patch changes an object; pure
server   requests, lists by pages, watches, and what can go wrong with them
=======  =========================================================================================

It has no schemas, defaults or controllers. One contract holds it to the real one
(tests/kubernetes/test_contract.py).
"""
