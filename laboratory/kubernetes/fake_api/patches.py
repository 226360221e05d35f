"""Applies JSON merge patches for the fake Kubernetes API server."""

from typing import Any


def merge(target: Any, patch: Any, *, is_strategic: bool = False) -> Any:
    """Apply a merge patch (RFC 7386). A strategic patch also merges ``conditions`` by type."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if value is None:
            merged.pop(key, None)
        elif is_strategic and key == "conditions":
            by_type = {each["type"]: each for each in merged.get(key, ())}
            merged[key] = [
                *(by_type | {each["type"]: merge(by_type.get(each["type"]), each) for each in value}).values()
            ]
        else:
            merged[key] = merge(merged.get(key), value, is_strategic=is_strategic)
    return merged
