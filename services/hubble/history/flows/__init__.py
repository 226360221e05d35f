"""Archive of flows: what the rings of agents have forgotten."""
