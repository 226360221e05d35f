"""Resolves the stored policies into the per-identity rules that agents receive."""
