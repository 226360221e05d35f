"""Checks that the replicas of gateways serve their configuration, and grants them their secrets."""
