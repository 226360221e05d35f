"""Generates the JSON Schema of the CLI's ``-o json`` output from the commands' result types.

``python -m tools.schema`` writes docs/cli.schema.json, and a test checks that it is current.
msgspec's generator cannot be used, because the output differs from the messages' wire format
(:mod:`cilia.client.data`).
"""

import argparse
import json
from collections.abc import Iterator
from pathlib import Path
from types import UnionType
from typing import Any, Final, get_args

from msgspec import inspect

from cilia.cli.commands.cli import build_parser
from cilia.client.data import JSON_FIELDS, TIME_SUFFIX

PATH: Final = Path(__file__).parent.parent / "docs" / "cli.schema.json"
Schema = dict[str, Any]
EXACT: Final = 2**53
"""The limit up to which jq and JavaScript represent integers exactly."""
_PLAIN: Final[dict[type, Schema]] = {
    inspect.AnyType: {},
    inspect.NoneType: {"type": "null"},
    inspect.BoolType: {"type": "boolean"},
    inspect.IntType: {"$ref": "#/$defs/Integer"},
    inspect.FloatType: {"type": "number"},
    inspect.StrType: {"type": "string"},
    inspect.BytesType: {"type": "string"},
}
_COMMON: Final[Schema] = {
    "Integer": {"type": "integer", "maximum": EXACT},
    "Time": {"type": ["string", "null"], "pattern": r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z$"},
    "Nanoseconds": {"type": "integer", "description": "Unix time, or 0. jq and JavaScript round it."},
    "Document": {"type": ["object", "null"]},
}


def every_parser(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    """Yield a parser and all below it, each once."""
    yield parser
    for action in parser._actions:
        for inner in dict.fromkeys(action.choices.values()) if isinstance(action.choices, dict) else ():
            yield from every_parser(inner)


def build_schema() -> Schema:
    """Return the schema; each command is a definition, such as ``cilia.policy.list``."""
    types, commands = dict(_COMMON), {}
    for parser in every_parser(build_parser()):
        if (result := parser.get_default("result")) is not None:
            kinds = get_args(result) if isinstance(result, UnionType) else (result,)
            found = [_describe(inspect.type_info(kind), types) for kind in kinds]
            commands[parser.prog.replace(" TIME", "").replace(" ", ".")] = (
                found[0] if len(found) == 1 else {"anyOf": found}
            )
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Results of cilia -o json, by command; of a stream, each line. Written by 'make screens'.",
        "$defs": commands | dict(sorted(types.items())),
    }


def _describe(kind: inspect.Type, types: Schema) -> Schema:
    match kind:
        case inspect.StructType() | inspect.TypedDictType():
            fields = dict(pair for field in kind.fields for pair in _fields(field, types))
            schema = {"type": "object", "properties": fields, "required": [*fields], "additionalProperties": False}
            assert types.setdefault(kind.cls.__name__, schema) == schema, f"two types are called {kind.cls.__name__}"
            return {"$ref": f"#/$defs/{kind.cls.__name__}"}
        case inspect.CollectionType():
            return {"type": "array", "items": _describe(kind.item_type, types)}
        case inspect.TupleType():
            return {"type": "array", "prefixItems": [_describe(each, types) for each in kind.item_types]}
        case inspect.DictType():
            return {"type": "object", "additionalProperties": _describe(kind.value_type, types)}
        case inspect.UnionType():
            return {"anyOf": [_describe(each, types) for each in kind.types]}
        case inspect.EnumType():
            return {"enum": [each.value for each in kind.cls]}
    return _PLAIN[type(kind)]


def _fields(field: inspect.Field, types: Schema) -> Iterator[tuple[str, Schema]]:
    if field.name.endswith(TIME_SUFFIX):
        yield field.name.removesuffix(TIME_SUFFIX), {"$ref": "#/$defs/Time"}
        yield field.name, {"$ref": "#/$defs/Nanoseconds"}
    else:
        yield field.name, {"$ref": "#/$defs/Document"} if field.name in JSON_FIELDS else _describe(field.type, types)


def render(value: Any, margin: str = "") -> str:
    """Return JSON with a line for each field."""
    if not isinstance(value, dict) or len(json.dumps(value)) < 80:
        return json.dumps(value)
    fields = (f"{margin}  {json.dumps(name)}: {render(each, margin + '  ')}" for name, each in value.items())
    return "{\n" + ",\n".join(fields) + f"\n{margin}}}"


if __name__ == "__main__":
    PATH.write_text(render(build_schema()) + "\n")
