"""Decodes JSON requests, and finds the fields that this release does not know.

An unknown field is ignored and named in the reply, because a newer client may send it. Another
spelling of a known field is refused, because ignoring ``dryRun`` would execute the request.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property, reduce
from operator import or_
from types import GenericAlias
from typing import Any, Final, Generic, TypeVar

import msgspec
from msgspec import Raw, inspect

from cilia.contracts.messages import Problem, ProblemCode
from cilia.runtime.errors import Refused

T = TypeVar("T")

MAX_IGNORED_BYTES: Final = 32 << 10
"""Maximum size of the paths of a request's unknown fields, which must fit into the reply."""
_CONTAINERS: Final = (
    inspect.StructType,
    inspect.UnionType,
    inspect.CollectionType,
    inspect.TupleType,
    inspect.DictType,
)
_split: Final = msgspec.json.Decoder(dict[str, Raw] | list[Raw]).decode


class RequestDecoder(Generic[T]):
    """Decodes the requests of one type."""

    def __init__(self, kind: type[T]) -> None:
        self._kind = kind
        self._decode = msgspec.json.Decoder(kind).decode

    @cached_property
    def _type(self) -> inspect.Type:
        return inspect.type_info(self._kind)

    @cached_property
    def _strict(self) -> "msgspec.json.Decoder[Any]":
        return msgspec.json.Decoder(_make_strict(self._type))

    def decode(self, payload: bytes) -> tuple[T, tuple[str, ...]]:
        """Return the request, and the paths of its unknown fields (see ``Reply.ignored``).

        Raises:
            Refused: The request is malformed, or has another spelling of a known field.
        """
        try:
            try:
                request = self._decode(payload)
            except msgspec.ValidationError:
                self._find_ignored(payload)  # a required field may be missing because it is misspelt
                raise
            # A request from this release encodes to the same bytes, which is the cheapest check.
            return request, () if msgspec.json.encode(request) == payload else self._find_ignored(payload)
        except msgspec.DecodeError as error:
            raise Refused(decode_problem(error)) from error
        except (UnicodeDecodeError, RecursionError) as error:
            raise Refused(Problem(ProblemCode.INVALID, f"JSON is malformed: {error}")) from error

    def _find_ignored(self, payload: bytes) -> tuple[str, ...]:
        with suppress(msgspec.ValidationError):  # much faster than the search
            self._strict.decode(payload)
            return ()
        paths: dict[str, None] = {}
        size = 0
        for path in _find_unknown(self._type, Raw(payload.lstrip()), ""):
            size += 0 if path in paths else len(msgspec.json.encode(path))
            if size > MAX_IGNORED_BYTES:
                reason = f"the names of the request's unknown fields exceed {MAX_IGNORED_BYTES:,} bytes"
                raise Refused(Problem(ProblemCode.INVALID, reason, path[:100]))
            paths[path] = None
        return tuple(paths)


def decode_problem(error: msgspec.DecodeError) -> Problem:
    """Describe a message that could not be decoded; ``field`` is its path, such as ``ipv4`` or
    ``endpoint.id``.
    """
    reason, _, path = str(error).partition(" - at `")
    return Problem(ProblemCode.INVALID, reason, field=re.sub(r"^\$\.?|`$", "", path))


def normalize_name(name: str) -> str:
    """Return what all spellings of a field's name share: its letters and digits, in lower case."""
    return "".join(filter(str.isalnum, name)).casefold()


def _make_strict(kind: inspect.Type) -> Any:
    """Return a type of the same shape that rejects unknown fields, and skips all other values."""
    match kind:
        case inspect.StructType():
            return msgspec.defstruct(
                "Strict",
                [(each.name, _make_strict(each.type), None) for each in kind.fields],
                rename={each.name: each.encode_name for each in kind.fields},
                array_like=kind.array_like,
                tag=kind.tag,
                tag_field=kind.tag_field,
                forbid_unknown_fields=True,
            )
        case inspect.UnionType() if members := {*map(_make_strict, kind.types)} - {Raw}:
            return reduce(or_, members) | None
        case inspect.TupleType() if {*(items := tuple(map(_make_strict, kind.item_types)))} - {Raw}:
            return GenericAlias(tuple, items)
        case inspect.CollectionType() if (item := _make_strict(kind.item_type)) is not Raw:
            return GenericAlias(list, item)
        case inspect.DictType() if (item := _make_strict(kind.value_type)) is not Raw:
            return GenericAlias(dict, (str, item))
    return Raw


def _find_unknown(kind: inspect.Type, text: Raw, path: str) -> Iterator[str]:
    """Yield the paths of a value's unknown fields. Values without fields are never parsed."""
    if not isinstance(kind, _CONTAINERS) or bytes(memoryview(text)[:1]) not in (b"{", b"["):
        return
    if isinstance(kind, inspect.UnionType):
        for member in kind.types:  # msgspec allows one array type, and tells objects apart by their tag
            yield from _find_unknown(member, text, path)
        return
    match kind, _split(text):
        case inspect.StructType(array_like=False) as struct, dict(members):
            yield from _find_in_object(struct, members, f"{path}." if path else "")
        case inspect.StructType(array_like=True, fields=fields), list(items):
            for index, (field, item) in enumerate(zip(fields, items, strict=False)):
                if isinstance(field.type, _CONTAINERS):
                    yield from _find_unknown(field.type, item, f"{path}[{index}]")
            yield from (f"{path}[{index}]" for index in range(len(fields), len(items)))
        case inspect.TupleType(item_types=types), list(items):
            for index, (each, item) in enumerate(zip(types, items, strict=False)):
                yield from _find_unknown(each, item, f"{path}[{index}]")
        case inspect.CollectionType(item_type=each), list(items) if isinstance(each, _CONTAINERS):
            for item in items:
                yield from _find_unknown(each, item, f"{path}[*]")
        case inspect.DictType(value_type=each), dict(members):
            for item in members.values():
                yield from _find_unknown(each, item, f"{path}[*]")


def _find_in_object(kind: inspect.StructType, members: dict[str, Raw], prefix: str) -> Iterator[str]:
    if kind.tag_field in members and msgspec.json.decode(members.pop(kind.tag_field or "")) != kind.tag:
        return
    for field in kind.fields:
        value = members.pop(field.encode_name, None)
        if value is not None and isinstance(field.type, _CONTAINERS):
            yield from _find_unknown(field.type, value, prefix + field.encode_name)
    if not members:
        return
    known = {normalize_name(field.encode_name): field.encode_name for field in kind.fields}
    for name in members:
        if right := known.get(normalize_name(name)):  # the value is left out, because it may be a secret
            raise Refused(Problem(ProblemCode.INVALID, f"the field {name!r} must be spelt {right!r}", prefix + name))
        yield prefix + name
