"""Reads fields from other programs' YAML documents, tolerating missing or mistyped values."""

from collections.abc import Iterator

from cilia.policy.language.documents import Field, join_path


def child(at: Field, *keys: str) -> Field:
    """Return a nested field. Its value is None if it is missing."""
    for key in keys:
        at = Field(at.document, join_path(at.path, key), at.value.get(key) if isinstance(at.value, dict) else None)
    return at


def text_at(at: Field, *keys: str) -> str:
    """Return a nested string, or an empty one."""
    value = child(at, *keys).value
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
