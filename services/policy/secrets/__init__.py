"""Stores the secrets of HTTP and TLS rules, and gives them to the nodes that need them."""
