"""Cilia's components: the node agent, its proxies and the control plane."""
