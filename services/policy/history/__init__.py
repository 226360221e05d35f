"""Reads the revision history of policies, and finds the revisions that changed them."""
