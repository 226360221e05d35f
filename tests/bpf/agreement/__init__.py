"""Compares policy explanations and what-if results with the BPF verdicts for random flows."""
