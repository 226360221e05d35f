"""Admits host policies, assigns their versions to nodes, and handles the requests about them."""
