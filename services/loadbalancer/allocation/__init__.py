"""Allocation of numbers, addresses and ports, on a draft above the state. Pure."""
