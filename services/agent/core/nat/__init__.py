"""Configures masquerading in the data plane, and deletes unused NAT entries."""
