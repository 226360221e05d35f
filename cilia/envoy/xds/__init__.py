"""Envoy's configuration messages, and a server for its incremental protocol (delta xDS over ADS).
cilia-proxy and cilia-gateway share it. It knows nothing about policy or routes.
"""
