"""Helpers for building structural CRD schemas that never drop a field silently.

The API server normally drops unknown fields, and reports that only on request. A typo such as
``egres:`` would thus change a policy's meaning. These schemas therefore make the server keep
unknown fields, and reject an object whose field count exceeds that of the known fields. Anything
that passes this check reaches Cilia's parser unchanged.

There are two ways to write such a check. CEL rules give readable errors, but the server accepts
them only where the enclosing lists are short. OpenAPI constraints work anywhere.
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
    """Return the schema of a string that fully matches a pattern."""
    return TEXT | {"pattern": f"^({pattern})$"}


def choice(*words: str) -> Schema:
    """Return the schema of a string enum."""
    return TEXT | {"enum": list(words)}


def integer(low: int, high: int) -> Schema:
    """Return the schema of an integer from ``low`` to ``high``, inclusive."""
    return {"type": "integer", "minimum": low, "maximum": high}


def items(item: Schema, max_items: int | None = None) -> Schema:
    """Return the schema of a list."""
    return {"type": "array", "items": item} | ({} if max_items is None else {"maxItems": max_items})


def having(**fields: Schema) -> Schema:
    """Return a check that the fields are present, and that each matches its schema."""
    properties = {name: check for name, check in fields.items() if check}
    return {"required": list(fields)} | ({"properties": properties} if properties else {})


def none_of(*checks: Schema) -> Schema:
    """Return a check that passes only if all the given checks fail."""
    return {"not": checks[0] if len(checks) == 1 else {"anyOf": list(checks)}}


def exactly_one(*names: str) -> Schema:
    """Return a check that exactly one of the fields is present."""
    return {"oneOf": [{"required": [name]} for name in names]}


def open_mapping(fields: Mapping[str, Schema], required: Sequence[str] = ()) -> Schema:
    """Return the schema of a mapping that keeps unknown fields."""
    return {"type": "object", PRESERVE: True, "properties": dict(fields)} | _required_fields(required)


def mapping(
    fields: Mapping[str, Schema], *checks: Schema, required: Sequence[str] = (), rare: Sequence[str] = ()
) -> Schema:
    """Return the schema of a mapping that rejects unknown fields.

    It has one ``anyOf`` alternative for each subset of the optional fields, so there must be few of
    them: each alternative costs the server 5 µs per mapping. If all alternatives fail, the server
    reports the field that the first one requires. The first alternative only supplies that message.

    Args:
        rare: Fields that are left out of the subsets, to save alternatives. If one is present, only
            Cilia's parser rejects unknown fields.
    """
    optional = [name for name in fields if name not in (*required, *rare)]
    sets = (some for size in range(len(optional) + 1) for some in combinations(optional, size))
    counts = [_required_fields(some) | {"maxProperties": len(required) + len(some)} for some in sets]
    words = _required_fields([f"(no other fields than {', '.join(fields)})"])
    alternatives = [words, *counts, *(_required_fields([name]) for name in rare)]
    return open_mapping(fields, required) | {"anyOf": alternatives} | ({"allOf": list(checks)} if checks else {})


def _required_fields(names: Sequence[str]) -> Schema:
    return {"required": list(names)} if names else {}


def with_cel_rules(schema: Schema, rules: Mapping[str, str]) -> Schema:
    """Add CEL rules to a :func:`open_mapping` schema, including one that rejects unknown fields.

    CEL cannot read unknown fields, but it counts them in a mapping's size.

    Args:
        rules: Error message -> expression that must be true.
    """
    known = schema["properties"]
    count = f"size(dyn(self)) <= {cel_count_true(f'has(self.{name})' for name in known)}"
    every = {f"has an unknown field; valid fields are {', '.join(known)}": count, **rules}
    return schema | {RULES: [{"rule": rule, "message": message} for message, rule in every.items()]}


def cel_count_true(conditions: Iterable[str]) -> str:
    """Return a CEL expression that counts the true conditions."""
    return " + ".join(f"({condition} ? 1 : 0)" for condition in conditions)


def cel_not_empty(name: str) -> str:
    """Return a CEL condition that a list is present and not empty."""
    return f"(has(self.{name}) && size(self.{name}) > 0)"


def open_object(**fields: Schema) -> Schema:
    """Return the schema of a mapping whose unknown fields only Cilia's parser rejects."""
    return open_mapping(fields)


def named(**fields: Schema) -> Schema:
    """Return the schema of an :func:`open_object` that must have a ``name``."""
    return open_mapping({"name": TEXT, **fields}, ("name",))


def closed_spec(**fields: Schema) -> dict[str, Schema]:
    """Return the top-level fields of an object whose ``spec`` may have only the given fields."""
    return {"spec": with_cel_rules(open_mapping(fields), {})}


def column(name: str, path: str, kind: str = "string", *, wide: bool = False) -> Schema:
    """Return a column of ``kubectl get``."""
    return {"name": name, "jsonPath": path, "type": kind} | ({"priority": 1} if wide else {})


UINT32: Final = integer(0, 0xFFFF_FFFF) | {"format": "int64"}
PORT: Final = integer(1, 65535)
