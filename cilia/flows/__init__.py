"""Flow filters, traffic totals and flow subscriptions, shared by agents, hubble and the CLI."""
