"""Handles the labels, taint, network condition and deletion of Kubernetes Nodes."""
