"""Publishes egress gateway policies with their nodes, and derives their conditions."""
