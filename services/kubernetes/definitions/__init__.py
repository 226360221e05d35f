"""Custom resources of the peer's group: their schemas, and their registration."""
