"""Queries and watches the node's network state over netlink, and runs blocking calls."""
