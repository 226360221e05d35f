"""Manages the taint and network condition of Kubernetes Nodes, and handles their deletion."""
