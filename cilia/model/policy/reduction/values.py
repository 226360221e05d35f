"""Helpers for the parts of a document that may have any type."""

from collections.abc import Callable

from cilia.manifests.documents import Document, Field, Value
from cilia.manifests.errors import BadPolicy

Body = dict[str, Value]


def errors_of(read: Callable[[Field], object], value: Value, path: str = "spec") -> list[BadPolicy]:
    """Return the errors that a parser finds in a value. Unenforced fields are no errors."""
    try:
        read(Field(Document("", allow_unenforced=True), path, value))
    except BadPolicy as error:
        return [error, *error.others]
    return []


def fields_of(value: Value) -> Body:
    """Return the fields of a mapping that are not null. Any other value has none."""
    return {key: item for key, item in value.items() if item is not None} if isinstance(value, dict) else {}


def elements_of(value: Value) -> list[Value]:
    """Return the elements of a list. Null has none, and any other value is its own element."""
    return value if isinstance(value, list) else [] if value is None else [value]
