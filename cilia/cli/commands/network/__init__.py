"""Commands for nodes, addresses, identities, routes and BPF maps."""
