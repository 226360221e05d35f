"""Encryption of the traffic between nodes."""
