"""The policy language and the engine that resolves it, without access to bus, etcd or kernel.

The policy component feeds it from etcd. The CLI uses it to evaluate cluster descriptions offline.
"""
