"""The host firewall's programs."""
