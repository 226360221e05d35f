"""The loadbalancer component, which allocates Service addresses and computes backends."""
