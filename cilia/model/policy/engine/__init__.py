"""Resolves network policies into the policy map entries of each identity."""
