"""Nodes of Kubernetes as Cilia finds them: their taint, their condition, and their end."""
