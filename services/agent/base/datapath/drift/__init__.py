"""Detects and repairs changes that other programs make to Cilia's kernel state."""
