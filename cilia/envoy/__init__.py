"""What the programs that run an Envoy share with each other and with the agent."""
