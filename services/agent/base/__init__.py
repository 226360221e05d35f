"""Small building blocks that several of the agent's features use."""
