"""The egress gateway: selected pods leave the cluster through other nodes, from fixed addresses."""
