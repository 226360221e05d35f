"""Cilia's state as objects of Kubernetes, for people with kubectl. Nothing reads it back."""
