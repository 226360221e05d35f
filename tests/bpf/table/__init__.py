"""The tables of flows by themselves (bpf/lib/table), from the programs and from the agent."""
