"""Socket-level load balancing: tracks the pods that use it, and closes sockets whose Service
backend was removed.
"""
