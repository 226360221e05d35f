"""Results as plain data, which JSON, YAML and JSONPath are made of (docs/cli.schema.json).

Messages are made to travel. For programs, rows get the names of their fields, times become texts
and lose the ``_ns`` of their names, and policies' documents become objects.
"""

from typing import Any, Final

import msgspec

from cilia.contracts.times import format_rfc3339

TIME: Final = "_ns"
DOCUMENTS: Final = ("document", "before", "after")
"""Fields that hold a policy as JSON."""


def as_data(value: Any) -> Any:
    """Return a value as dictionaries, lists, texts and numbers."""
    match value:
        case msgspec.Struct():
            return dict(_field(name, getattr(value, name)) for name in value.__struct_fields__)
        case dict():
            return {str(key): as_data(item) for key, item in value.items()}
        case list() | tuple():
            return [as_data(item) for item in value]
        case _:
            return msgspec.to_builtins(value)


def _field(name: str, value: Any) -> tuple[str, Any]:
    if name.endswith(TIME):
        return name.removesuffix(TIME), format_rfc3339(value) if value else None
    if name in DOCUMENTS:
        return name, msgspec.json.decode(value) if value else None
    return name, as_data(value)


def dump_yaml(data: Any) -> str:
    """Return plain data as YAML."""
    import yaml  # takes 20 ms of a command that may print none

    # libyaml's writer gives the same text ten times as fast: a plan may have a thousand documents
    text = str(yaml.dump(data, Dumper=yaml.CSafeDumper, sort_keys=False, allow_unicode=True))
    if "\\U" in text:  # libyaml escapes characters above U+FFFF
        return yaml.safe_dump(data, sort_keys=False, allow_unicode=True)
    return text
