"""End-to-end smoke tests that take seconds, on one small cluster per routing mode."""
