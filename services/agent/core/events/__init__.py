"""Records and publishes agent events, such as a new endpoint or a policy update."""
