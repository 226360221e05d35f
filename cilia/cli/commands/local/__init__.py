"""Commands for the clusters and containers on this machine."""
