"""Parses YAML and JSON into documents, at a cost bounded by the length of the input.

This is the only place that parses the text. It rejects duplicate keys and types that Kubernetes
does not have. YAML is read as an event stream: aliases share their value, their total expanded size
is limited, and excessive nesting stops the parser immediately.
"""

import json
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NoReturn

import yaml

from cilia.manifests.documents import Document, Field, Positions, Value, join_path
from cilia.manifests.errors import BadPolicy

MAX_DOCUMENTS: Final = 5000
"""Maximum number of YAML documents in one file."""
MAX_EXPANDED_LENGTH: Final = 1 << 19
"""Maximum number of characters to which all YAML aliases of one file may expand."""
MAX_PATH_LENGTH: Final = 1024
"""Maximum number of characters in the path of a YAML field."""
MAX_DEPTH: Final = 64
"""Maximum nesting depth of a document."""
_DECIMAL_RE: Final = re.compile(r"[-+]?(0|[1-9][0-9]{0,18})")
_CONTAINER_TYPES: Final = (dict, list)
_TRUE_VALUES: Final = frozenset({"true", "yes", "on"})


def read_documents(text: str, source: str, *, is_stored: bool = False) -> list[Field]:
    """Return the documents of a YAML or JSON text; empty ones are left out.

    Args:
        is_stored: The text was accepted before, so the depth of JSON is not limited.

    Raises:
        BadPolicy: The text is neither, a key is given twice, or a limit is exceeded.
    """
    text = text.removeprefix("\ufeff")
    if text.lstrip()[:1] in ("{", "["):
        try:
            return [_read_json(text, source, is_stored=is_stored)]
        except json.JSONDecodeError:
            pass  # flow style of YAML begins in the same way
    return list(_read_yaml(text, source))


def _json_positions(text: str) -> Positions:
    """Return the positions of fields in JSON, by parsing it again with the slower YAML parser."""
    try:
        return next(_read_yaml(text, "")).document.places
    except BadPolicy as error:
        return {"": (error.line, error.column)}


def _position(mark: Any) -> tuple[int, int]:
    return (mark.line + 1, mark.column + 1) if mark else (0, 0)


def _read_json(text: str, source: str, *, is_stored: bool) -> Field:
    document = Document(source, find_places=lambda: _json_positions(text))

    def pairs(items: list[tuple[str, Value]]) -> dict[str, Value]:
        result = dict(items)
        if len(result) < len(items):
            twice = next(key for key, count in Counter(key for key, _ in items).items() if count > 1)
            Field(document, twice, result[twice]).refuse("the key is given twice")
        return result

    def whole(digits: str) -> Value:
        return int(digits) if _DECIMAL_RE.fullmatch(digits) else digits

    try:
        value: Value = json.loads(text, object_pairs_hook=pairs, parse_int=whole)
    except RecursionError:
        _refuse_depth(document, "")
    level, depth = [value], 0
    while level and not is_stored:
        depth += 1
        if depth > MAX_DEPTH + 1:
            _refuse_depth(document, "")
        level = [item for each in level if isinstance(each, _CONTAINER_TYPES) for item in _children(each)]
    return Field(document, "", value)


def _children(value: dict[str, Value] | list[Value]) -> Iterator[Value]:
    return iter(value.values() if isinstance(value, dict) else value)


def _refuse_depth(document: Document, path: str) -> NoReturn:
    Field(document, path, None).refuse(f"is nested too deeply: it has more than {MAX_DEPTH} levels")


def _read_yaml(text: str, source: str) -> Iterator[Field]:
    number, builder, loader = 0, None, yaml.CSafeLoader(text)
    try:
        loader.get_event()  # the stream's beginning
        while not loader.check_event(yaml.StreamEndEvent):
            loader.get_event()  # the document's beginning
            number += 1
            document = Document(source)
            if number > MAX_DOCUMENTS:
                Field(document, "", None).refuse(f"the input has more than {MAX_DOCUMENTS:,} documents")
            builder = _Builder(document, loader, builder.unfolded if builder is not None else 0)
            value, _ = builder.build("", 0)
            loader.get_event()  # the document's end
            if value is not None:
                yield Field(document, "", value)
    except yaml.YAMLError as error:
        place = _position(getattr(error, "problem_mark", None))
        reason = f"is not valid YAML: {getattr(error, 'problem', None) or error}"
        raise BadPolicy(source=source or "policy", path="", value=None, reason=reason, place=place) from error
    finally:
        loader.dispose()


def _merged_fields(at: Field) -> dict[str, Value]:
    """Return the fields that a merge key (``<<``) adds. Of several mappings, the first wins."""
    merged: dict[str, Value] = {}
    for each in reversed(at.items()) if isinstance(at.value, list) else (at,):
        if not isinstance(each.value, dict):
            each.refuse("a merge key takes a mapping, or a list of mappings")
        merged |= each.value
    return merged


@dataclass(slots=True)
class _Builder:
    """Builds the values of one YAML document, and records the position of each field."""

    document: Document
    loader: Any
    unfolded: int
    """The number of characters to which aliases have expanded so far."""
    anchors: dict[str, tuple[Value, int]] = field(default_factory=dict)
    """The value of each anchor, with its expanded length in characters."""

    def build(self, path: str, depth: int) -> tuple[Value, int]:
        """Return the next value, with its expanded length in characters."""
        event: Any = self.loader.get_event()
        self.document.places.setdefault(path, _position(event.start_mark))
        if depth > MAX_DEPTH:
            _refuse_depth(self.document, path)
        if len(path) > MAX_PATH_LENGTH:
            self._refuse(path[:MAX_PATH_LENGTH], f"its path has more than {MAX_PATH_LENGTH:,} characters")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self.anchors:
                self._refuse(path, f"the anchor {event.anchor!r} is not defined before this alias")
            return self._expand_alias(path, *self.anchors[event.anchor])
        if isinstance(event, yaml.MappingStartEvent):
            built = self._read_mapping(path, depth)
        elif isinstance(event, yaml.SequenceStartEvent):
            built = self._read_sequence(path, depth)
        else:
            built = self._read_scalar(event, path), len(event.value) + 1
        if event.anchor:
            self.anchors[event.anchor] = built
        return built

    def _read_mapping(self, path: str, depth: int) -> tuple[Value, int]:
        result: dict[str, Value] = {}
        merged: dict[str, Value] | None = None
        size = 1
        while not self.loader.check_event(yaml.MappingEndEvent):
            event = self._read_key(path)
            inner = join_path(path, event.value)
            self.document.places[inner] = _position(event.start_mark)
            value, characters = self.build(inner, depth + 1)
            is_merge = event.value == "<<" and self._tag_name(event) == "merge"
            if (merged is not None) if is_merge else (event.value in result):
                Field(self.document, inner, value).refuse("the key is given twice")
            if is_merge:
                merged = _merged_fields(Field(self.document, inner, value))
            else:
                result[event.value] = value
            size += characters + len(event.value) + 1
        self.loader.get_event()
        return (merged | result if merged else result), size

    def _read_key(self, path: str) -> Any:
        """Return the next key as a scalar event. A key may have an anchor, or be an alias."""
        event: Any = self.loader.get_event()
        if isinstance(event, yaml.AliasEvent) and event.anchor in self.anchors:
            value, _ = self._expand_alias(path, *self.anchors[event.anchor])
            if isinstance(value, str):
                return yaml.ScalarEvent(None, None, (False, True), value, event.start_mark)
        if not isinstance(event, yaml.ScalarEvent):
            self._refuse(path, "a key must be a string")
        if event.anchor:
            self.anchors[event.anchor] = event.value, len(event.value) + 1
        return event

    def _read_sequence(self, path: str, depth: int) -> tuple[Value, int]:
        result: list[Value] = []
        size = 1
        while not self.loader.check_event(yaml.SequenceEndEvent):
            value, characters = self.build(f"{path}[{len(result)}]", depth + 1)
            result.append(value)
            size += characters
        self.loader.get_event()
        return result, size

    def _expand_alias(self, path: str, value: Value, characters: int) -> tuple[Value, int]:
        self.unfolded += characters
        if self.unfolded > MAX_EXPANDED_LENGTH:
            self._refuse(path, f"is too big: aliases expand to more than {MAX_EXPANDED_LENGTH:,} characters")
        return value, characters

    def _tag_name(self, event: Any) -> str:
        """Return the last word of a scalar's tag, such as ``int`` or ``merge``."""
        tag: str = event.tag or self.loader.resolve(yaml.ScalarNode, event.value, event.implicit)
        return tag.rpartition(":")[2]

    def _read_scalar(self, event: Any, path: str) -> Value:
        text: str = event.value
        kind = self._tag_name(event)
        if kind == "binary":
            Field(self.document, path, text).refuse("has a YAML type that Kubernetes does not support")
        if kind == "null":
            return None
        if kind == "bool":
            return text.lower() in _TRUE_VALUES
        return int(text) if kind == "int" and _DECIMAL_RE.fullmatch(text) else text

    def _refuse(self, path: str, reason: str) -> NoReturn:
        Field(self.document, path, None).refuse(reason)
