"""Fuzzes the BPF programs against a Python model, with random maps and with random, malformed and
hostile packets.
"""
