"""Manages a cluster's certificate authority, and the certificates of its components and users."""
