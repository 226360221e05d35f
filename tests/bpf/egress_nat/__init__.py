"""Tests of bpf/egress.c and of the agent's code that drives it."""
