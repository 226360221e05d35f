"""A fake Kubernetes API server for tests, with in-memory objects and fault injection.

- ``storage``: objects of any kind, with their versions and history
- ``patches``: JSON merge patches
- ``server``: HTTP requests, paginated lists, watches and faults
- ``objects``: minimal manifests

It has no schemas, defaults or controllers. tests/kubernetes/test_contract.py runs the same tests
against this server and the real one.
"""
