"""Tracks which nodes have applied and acknowledged each policy revision."""
