"""What all parts of the agent use: settings, saved state, the data plane and small helpers."""
