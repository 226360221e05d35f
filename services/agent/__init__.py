"""The node agent, which connects pods and programs the node's BPF data plane."""
