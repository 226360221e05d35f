"""Netlink requests that the agent and the DNS proxy share."""
