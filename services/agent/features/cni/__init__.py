"""Installs the CNI plugin, and handles the requests that it forwards to the agent."""
