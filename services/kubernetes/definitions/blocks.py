"""Helpers for building structural CRD schemas that never drop a field silently.

The API server prunes unknown fields, and reports that only on request. A typo such as ``egres:``
would thus change a policy's meaning. Every mapping here therefore preserves unknown fields, and
rejects them by limiting the field count to that of the known fields. Anything that passes this
check reaches Cilia's parser unchanged.

CEL rules give readable errors, but the server accepts them only where the enclosing lists are
short. OpenAPI checks work anywhere.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations
from typing import Any, Final

Schema = dict[str, Any]

PRESERVE: Final = "x-kubernetes-preserve-unknown-fields"
RULES: Final = "x-kubernetes-validations"
ANYTHING: Final[Schema] = {PRESERVE: True}
TEXT: Final[Schema] = {"type": "string"}
BOOLEAN: Final[Schema] = {"type": "boolean"}
NUMBER_OR_TEXT: Final[Schema] = {"x-kubernetes-int-or-string": True}


def matching(pattern: str) -> Schema:
    """Return the schema of texts that match as a whole."""
    return TEXT | {"pattern": f"^({pattern})$"}


def choice(*words: str) -> Schema:
    """Return the schema of one of a few texts."""
    return TEXT | {"enum": list(words)}


def integer(low: int, high: int) -> Schema:
    """Return the schema of whole numbers of ``low``..``high``."""
    return {"type": "integer", "minimum": low, "maximum": high}


def items(item: Schema, most: int | None = None) -> Schema:
    """Return the schema of a list."""
    return {"type": "array", "items": item} | ({} if most is None else {"maxItems": most})


def having(**fields: Schema) -> Schema:
    """Return the check that fields are there, and each as said."""
    said = {name: check for name, check in fields.items() if check}
    return {"required": list(fields)} | ({"properties": said} if said else {})


def never(*checks: Schema) -> Schema:
    """Return the check that none of others holds."""
    return {"not": checks[0] if len(checks) == 1 else {"anyOf": list(checks)}}


def exactly_one(*names: str) -> Schema:
    """Return the check that one of the fields is there, and no other of them."""
    return {"oneOf": [{"required": [name]} for name in names]}


def lenient(fields: Mapping[str, Schema], required: Sequence[str] = ()) -> Schema:
    """Return the schema of a mapping that keeps unknown fields."""
    return {"type": "object", PRESERVE: True, "properties": dict(fields)} | _requiring(required)


def mapping(
    fields: Mapping[str, Schema], *checks: Schema, required: Sequence[str] = (), rare: Sequence[str] = ()
) -> Schema:
    """Return the schema of a mapping that refuses unknown fields.

    It has an alternative for each set of optional fields, so there must be few: each costs the
    server 5 µs for each mapping that it checks. Where all fail, it tells what the first lacks: that
    one is there for its words.

    Args:
        rare: Fields beside which unknown ones are left to the parser, for fewer alternatives.
    """
    optional = [name for name in fields if name not in (*required, *rare)]
    sets = (some for size in range(len(optional) + 1) for some in combinations(optional, size))
    counts = [_requiring(some) | {"maxProperties": len(required) + len(some)} for some in sets]
    words = _requiring([f"(no other fields than {', '.join(fields)})"])
    alternatives = [words, *counts, *(_requiring([name]) for name in rare)]
    return lenient(fields, required) | {"anyOf": alternatives} | ({"allOf": list(checks)} if checks else {})


def _requiring(names: Sequence[str]) -> Schema:
    return {"required": list(names)} if names else {}


def explained(schema: Schema, rules: Mapping[str, str]) -> Schema:
    """Return a lenient mapping that refuses unknown fields, and more, by CEL.

    CEL sees no unknown field, but counts them in a mapping's size.

    Args:
        rules: Message -> expression that must hold.
    """
    known = schema["properties"]
    count = f"size(dyn(self)) <= {count_of(f'has(self.{name})' for name in known)}"
    every = {f"has an unknown field; known are {', '.join(known)}": count, **rules}
    return schema | {RULES: [{"rule": rule, "message": message} for message, rule in every.items()]}


def count_of(conditions: Iterable[str]) -> str:
    """Return the expression for the number of conditions that hold."""
    return " + ".join(f"({condition} ? 1 : 0)" for condition in conditions)


def is_filled(name: str) -> str:
    """Return the condition that a list is there, and not empty."""
    return f"(has(self.{name}) && size(self.{name}) > 0)"
