"""Makes each loop of the agent fail under traffic."""
