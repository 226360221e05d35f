"""Locates the saved egress gateway policies, without loading the feature."""

from pathlib import Path


def policies_file(state_directory: str) -> Path:
    """Return the path of the file."""
    return Path(state_directory) / "egress-policies.json"
