"""The agent's part in DNS policy and service names."""
