"""Records of connections from conntrack, for the observers that ask for them."""
