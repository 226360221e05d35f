"""Enforces network policy, and encrypts traffic."""
