"""Generates JSON Schemas of the messages as they are on the bus.

msgspec's generator cannot be used. It writes draft 2020-12, whose ``prefixItems`` AsyncAPI's draft
07 lacks, and it omits the docstrings of fields and the names of a row's positions.
"""

import re
from typing import Any, Final, get_origin

import msgspec
from msgspec import inspect

from cilia.runtime.configuration.descriptions import describe_choices, describe_field

Schema = dict[str, Any]
_SCALARS: Final[dict[type, Schema]] = {
    inspect.AnyType: {},
    inspect.RawType: {},
    inspect.NoneType: {"type": "null"},
    inspect.BoolType: {"type": "boolean"},
    inspect.IntType: {"type": "integer"},
    inspect.FloatType: {"type": "number"},
    inspect.StrType: {"type": "string"},
    inspect.BytesType: {"type": "string", "contentEncoding": "base64"},
}
_BOUNDS: Final = {
    "ge": "minimum",
    "le": "maximum",
    "gt": "exclusiveMinimum",
    "lt": "exclusiveMaximum",
    "pattern": "pattern",
}
_LENGTHS: Final = {"string": "Length", "array": "Items", "object": "Properties"}


def to_markdown(docstring: str | None) -> str:
    """Return a docstring as Markdown, with one line for each paragraph."""
    text = "\n\n".join(" ".join(each.split()) for each in (docstring or "").strip().split("\n\n"))
    return re.sub(r":\w+:`(?:~[\w.]*\.|\.)?", "`", text).replace("``", "`")


def name_of(kind: Any) -> str:
    """Return a type's name in the document, such as ``Node`` or ``Reply_Empty``."""
    text = str(kind) if get_origin(kind) else kind.__name__
    return "_".join(re.findall(r"\w+", re.sub(r"\w+\.", "", text)))


class Schemas:
    """Collects the named schemas that a document refers to."""

    def __init__(self) -> None:
        self.named: dict[str, Schema] = {}
        self._types: dict[str, object] = {}

    def refer(self, kind: object) -> Schema:
        """Return the schema of a type, and add the definitions that it needs."""
        return self._describe(inspect.type_info(kind))

    def _describe(self, kind: inspect.Type) -> Schema:
        schema = self._describe_shape(kind)
        bounds = dict(_BOUNDS)
        if unit := _LENGTHS.get(schema.get("type", "")):
            bounds |= {"min_length": f"min{unit}", "max_length": f"max{unit}"}
        return schema | {key: value for name, key in bounds.items() if (value := getattr(kind, name, None)) is not None}

    def _describe_shape(self, kind: inspect.Type) -> Schema:
        match kind:
            case inspect.StructType() | inspect.NamedTupleType() | inspect.EnumType():
                return {"$ref": f"#/components/schemas/{self._define(kind)}"}
            case inspect.CollectionType():
                return {"type": "array", "items": self._describe(kind.item_type)}
            case inspect.TupleType():
                items = [*map(self._describe, kind.item_types)]
                return {"type": "array", "items": items, "minItems": len(items), "maxItems": len(items)}
            case inspect.DictType():
                return {"type": "object", "additionalProperties": self._describe(kind.value_type)}
            case inspect.UnionType():
                return {"anyOf": [*map(self._describe, kind.types)]}
            case inspect.LiteralType():
                return {"enum": list(kind.values)}
        return _SCALARS[type(kind)]

    def _define(self, kind: inspect.StructType | inspect.NamedTupleType | inspect.EnumType) -> str:
        name, owner = name_of(kind.cls), get_origin(kind.cls) or kind.cls
        if self._types.get(name, kind.cls) != kind.cls:
            name = f"{owner.__module__.rpartition('.')[2]}_{name}"
        if name not in self._types:
            self._types[name] = kind.cls
            body = _describe_enum(owner) if isinstance(kind, inspect.EnumType) else self._describe_fields(kind, owner)
            self.named[name] = {"description": to_markdown(owner.__doc__)} | body
        assert self._types[name] == kind.cls, f"two types are called {name}"
        return name

    def _describe_fields(self, kind: inspect.StructType | inspect.NamedTupleType, owner: type) -> Schema:
        fields = {field.encode_name: self._describe_field(field, owner) for field in kind.fields}
        required = [field.encode_name for field in kind.fields if field.required]
        if isinstance(kind, inspect.StructType) and kind.tag_field:
            fields, required = {kind.tag_field: {"const": kind.tag}} | fields, [kind.tag_field, *required]
        if isinstance(kind, inspect.NamedTupleType) or kind.array_like:
            items = [_annotate(schema, {"title": name}) for name, schema in fields.items()]
            return {"type": "array", "minItems": len(required)} | ({"items": items} if items else {})
        return {"type": "object", "properties": fields} | ({"required": required} if required else {})

    def _describe_field(self, field: inspect.Field, owner: type) -> Schema:
        notes: Schema = {}
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        if default not in (msgspec.NODEFAULT, msgspec.UNSET, None):
            notes["default"] = msgspec.json.decode(msgspec.json.encode(default, order="deterministic"))
        if text := describe_field(owner, field.name):
            notes["description"] = to_markdown(text)
        return _annotate(self._describe(field.type), notes)


def _annotate(schema: Schema, notes: Schema) -> Schema:
    """Add keywords to a schema. Draft 07 ignores them beside a reference."""
    return ({"allOf": [schema]} if notes and "$ref" in schema else schema) | notes


def _describe_enum(kind: Any) -> Schema:
    choices = describe_choices(kind)
    names = {each.value: "" if isinstance(each.value, str) else each.name.lower() for each in kind}
    notes = (
        f"- `{value}`: {to_markdown(text) or names[value]}" for value, text in choices.items() if text or names[value]
    )
    return {
        "description": "\n".join((to_markdown(kind.__doc__), *notes)),
        "type": "string" if issubclass(kind, str) else "integer",
        "enum": list(choices),
    }
