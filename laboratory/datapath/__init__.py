"""Runs the BPF programs and WireGuard without an agent, and builds packets for them."""
