"""Tests of the conntrack hash table (bpf/lib/table), accessed from BPF and from the agent."""
