"""The agent's part of encryption."""
