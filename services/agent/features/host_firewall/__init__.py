"""The host firewall: policy for the node's own traffic (docs/internals/host-firewall.md)."""
