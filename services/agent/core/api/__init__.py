"""Serves the agent's API for managing pods and inspecting the node."""
