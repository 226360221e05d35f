"""Converts command results into plain data for JSON, YAML and JSONPath output.

docs/cli.schema.json describes the output. It differs from the messages on NATS: table rows have
field names, and policy documents are nested objects. Each timestamp field ``NAME_ns`` also appears
as a string in the field ``NAME``.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from cilia.contracts.times import format_rfc3339

TIME_SUFFIX: Final = "_ns"
JSON_FIELDS: Final = ("document", "before", "after")
"""Fields that hold a policy as JSON."""


def as_data(value: Any) -> Any:
    """Convert a value to dictionaries, lists, strings and numbers."""
    match value:
        case msgspec.Struct():
            return dict(pair for name in value.__struct_fields__ for pair in _dump_fields(name, getattr(value, name)))
        case dict():
            return {str(key): as_data(item) for key, item in value.items()}
        case list() | tuple():
            return [as_data(item) for item in value]
        case _:
            return msgspec.to_builtins(value)


def _dump_fields(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    if name.endswith(TIME_SUFFIX):
        yield name.removesuffix(TIME_SUFFIX), format_rfc3339(value) if value else None
    if name in JSON_FIELDS:
        yield name, msgspec.json.decode(value) if value else None
    else:
        yield name, as_data(value)


def dump_yaml(data: Any) -> str:
    """Return plain data as YAML."""
    from cilia.runtime.text.yaml_writer import write_yaml  # takes 20 ms, and most commands print no YAML

    return write_yaml(data)
