"""The host policy versions that nodes need, have been assigned, and have reported."""
