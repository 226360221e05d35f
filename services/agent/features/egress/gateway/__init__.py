"""The gateway's side: SNAT for the pods of all nodes (docs/internals/egress-gateway.md)."""
