"""Logs, metrics, traces and the health endpoint of a process."""
