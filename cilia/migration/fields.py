"""Reads fields from other programs' YAML documents, tolerating missing or mistyped values."""

from collections.abc import Iterator

from cilia.manifests.documents import Field, Value, join_path


def child(at: Field, *keys: str) -> Field:
    """Return a nested field. Its value is None if it is missing."""
    for key in keys:
        at = Field(at.document, join_path(at.path, key), at.value.get(key) if isinstance(at.value, dict) else None)
    return at


def text_at(at: Field, *keys: str) -> str:
    """Return a nested string, or an empty one."""
    value = at.value
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value if isinstance(value, str) else ""


def list_at(at: Field, *keys: str) -> list[Field]:
    """Return the elements of a nested list, or none."""
    found = child(at, *keys)
    return found.items() if isinstance(found.value, list) else []


def mapping_at(at: Field, *keys: str) -> dict[str, Field]:
    """Return the fields of a nested mapping, or none."""
    found = child(at, *keys)
    return {key: child(found, key) for key in found.value} if isinstance(found.value, dict) else {}


def walk(at: Field) -> Iterator[tuple[str, Field]]:
    """Yield all lists and mappings below a field. A list's elements have an empty key."""
    values = at.value if isinstance(at.value, dict) else {}
    nested = [(key, child(at, key)) for key, value in values.items() if isinstance(value, dict | list)]
    for key, each in nested or [("", each) for each in list_at(at) if isinstance(each.value, dict | list)]:
        yield key, each
        yield from walk(each)


def source_of(at: Field) -> str:
    """Return ``file:line``, or only the source if it has no lines."""
    line, _ = at.document.place(at.path)
    return f"{at.document.source}:{line}" if line else at.document.source


def subject_of(at: Field) -> str:
    """Return ``Kind namespace/name`` of an object, or ``file`` for any other document."""
    name = "/".join(filter(None, (text_at(at, "metadata", "namespace"), text_at(at, "metadata", "name"))))
    return f"{text_at(at, 'kind')} {name}".strip() or "file"


def with_value(at: Field, value: Value) -> Field:
    """Return another value at the place of a field."""
    return Field(at.document, at.path, value)


def is_object(at: Field, kind: str, name: str | None = None) -> bool:
    """Return True if a document has a kind and, if one is given, a name."""
    is_kind = isinstance(at.value, dict) and at.value.get("kind") == kind
    return is_kind and name in (None, text_at(at, "metadata", "name"))


def values_at(at: Field, *keys: str) -> dict[str, Value]:
    """Return a copy of a nested mapping, or an empty one."""
    found = child(at, *keys).value
    return dict(found) if isinstance(found, dict) else {}


def with_metadata(at: Field, **fields: Value) -> Field:
    """Return an object with some fields of its metadata replaced."""
    return with_value(at, values_at(at) | {"metadata": values_at(at, "metadata") | fields})
