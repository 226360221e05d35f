"""Derives the tables of gateways from the stored objects, and publishes them."""
