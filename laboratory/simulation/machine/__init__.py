"""Runs simulated processes, with time, scheduling, randomness and latency determined by a seed.

- ``loop``: an event loop with virtual time, which interleaves the processes
- ``process``: a process that can be started, stopped, killed and frozen
- ``chance``: replaces the standard library's clocks and random generators
- ``network``: byte streams between processes, with latency, partitions and resets
"""
