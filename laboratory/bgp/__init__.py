"""BGP on a local cluster: FRR as the router, and a speaker on each node."""
