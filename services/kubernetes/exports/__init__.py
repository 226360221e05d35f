"""Exports Cilia's state as Kubernetes objects and Events, so that users can see it with kubectl.

No decision of Cilia depends on the exported objects.
"""
