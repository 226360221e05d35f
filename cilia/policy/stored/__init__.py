"""Converts rows of the cluster's tables into input for the policy engine and for explanations."""
