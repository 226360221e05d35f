"""Resolves Gateways and Ingresses, places their replicas, and checks what those serve."""
