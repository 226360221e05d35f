"""Decides which of the fields that a server ignored deserve a warning.

A client sends its newest fields even if they have their default. An older server ignores them and
still does what the client asked for.
"""

import re
from collections.abc import Collection, Mapping, Sequence

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields


def is_set(request: Struct, path: str) -> bool:
    """Return True if the field at a path of ``Reply.ignored`` differs from its default."""
    return _is_set(request, re.findall(r"[^.\[\]]+", path))


def _is_set(value: object, steps: Sequence[str]) -> bool:
    if not steps:
        return False
    step, *rest = steps
    if isinstance(value, Struct):
        for index, field in enumerate(fields(value)):
            if step in (field.encode_name, str(index)):
                inner = getattr(value, field.name)
                default = field.default if field.default_factory is NODEFAULT else field.default_factory()
                return _is_set(inner, rest) if rest else bool(inner != default)
    elif isinstance(value, Collection) and not isinstance(value, str):
        items = value.values() if isinstance(value, Mapping) else value
        return any(_is_set(item, rest) for index, item in enumerate(items) if step in ("*", str(index)))
    return False
