"""Clients, servers and packet captures that test the traffic of a local cluster."""
