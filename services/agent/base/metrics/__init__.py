"""Exports the agent's metrics for packets, drop reasons, map pressure and its version."""
