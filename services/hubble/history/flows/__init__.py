"""Flow archive: keeps flows for longer than the agents' ring buffers do."""
