"""Gives each value of a parsed manifest its field path, so that errors can name the field."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NoReturn, TypeVar

from msgspec import Struct

from cilia.contracts.names import suggest
from cilia.manifests.errors import BadPolicy, NotEnforced

_PLAIN_KEY: Final = re.compile(r"[A-Za-z][A-Za-z0-9]*")

_RULE_RE: Final = re.compile(r".*?\b(ingress|egress)(?P<deny>Deny)?\[\d+\]")
_LAST_SEGMENT: Final = re.compile(r"\[[^\[]*$|\.?[^.\[]*$")
MAX_ERRORS: Final = 50
"""Validation of an object stops after this many errors."""

T = TypeVar("T")
U = TypeVar("U")
Positions = dict[str, tuple[int, int]]
"""Path of a field -> line and column, from 1."""
Value = None | bool | int | float | str | list["Value"] | dict[str, "Value"]


@dataclass(slots=True)
class Document:
    """One document of a text. ``name`` is filled in once the object's kind and name are known."""

    source: str
    name: str = ""
    places: Positions = field(default_factory=dict)
    find_places: Callable[[], Positions] = dict
    """Computes ``places`` for an error message, if the parser did not record them."""
    allow_unenforced: bool = False
    is_imported: bool = False
    """An API server of Kubernetes has accepted it."""
    is_stored: bool = False
    """Some version has accepted it already, so admission limits do not apply."""
    unenforced: list[str] = field(default_factory=list)
    """Paths of accepted fields that have no effect yet."""
    warnings: list[str] = field(default_factory=list)
    """Warnings about accepted fields that are left out of the stored object."""

    def place(self, path: str) -> tuple[int, int]:
        """Return a field's line and column. For a missing field, return those of its parent."""
        self.places = self.places or self.find_places() or {"": (0, 0)}
        while path and path not in self.places:
            path = _LAST_SEGMENT.sub("", path, count=1)
        return self.places.get(path, (0, 0))


class Field(Struct, frozen=True):
    """A value and its path. The typed readers reject an invalid value and name the path."""

    document: Document
    path: str
    value: Value

    def refuse(self, reason: str) -> NoReturn:
        """Refuse the value.

        Raises:
            BadPolicy: Always.
        """
        raise self._make_error(BadPolicy, reason)

    def warn(self, reason: str) -> None:
        """Record a warning about the value, with its place in the text."""
        self.document.warnings.append(str(self._make_error(BadPolicy, reason)))

    def mark_unenforced(self, reason: str = "not enforced yet") -> None:
        """Record that a valid value has no effect yet. The caller must ensure that it allows no
        traffic.

        Raises:
            NotEnforced: The document does not have ``allow_unenforced`` set.
        """
        if not self.document.allow_unenforced:
            advice = f"--allow-unenforced stores it, and then {describe_enforced_part(self.path)}"
            raise self._make_error(NotEnforced, f"{reason}; {advice}")
        self.document.unenforced.append(self.path)

    def _make_error(self, kind: type[BadPolicy], reason: str) -> BadPolicy:
        source, place, name = self.document.source or "policy", self.document.place(self.path), self.document.name
        return kind(source=source, path=self.path, value=self.value, reason=reason, place=place, name=name)

    def mapping(self) -> "Mapping":
        """Read a mapping with text keys."""
        if not isinstance(self.value, dict):
            self.refuse("must be a mapping")
        return Mapping(self, self.value)

    def items(self) -> list["Field"]:
        """Read a list."""
        if not isinstance(self.value, list):
            self.refuse("must be a list")
        return [Field(self.document, f"{self.path}[{i}]", item) for i, item in enumerate(self.value)]

    def text(self) -> str:
        """Read a string."""
        if not isinstance(self.value, str):
            self.refuse('must be a string, such as "80"' if isinstance(self.value, int) else "must be a string")
        return self.value

    def boolean(self) -> bool:
        """Read true or false."""
        if not isinstance(self.value, bool):
            self.refuse("must be true or false")
        return self.value

    def integer(self, low: int, high: int) -> int:
        """Read an integer from ``low`` to ``high``, inclusive."""
        if not isinstance(self.value, int) or isinstance(self.value, bool):
            self.refuse("must be a whole number")
        if not low <= self.value <= high:
            self.refuse(f"must be {low} to {high}")
        return self.value

    def one_of(self, choices: Sequence[str]) -> str:
        """Read a string that must be one of ``choices``."""
        text = self.text()
        if text not in choices:
            self.refuse(f"must be one of {', '.join(choices)}{suggest(text, choices)}")
        return text


def read_each(items: Iterable[T], read: Callable[[T], U]) -> list[U]:
    """Read independent items, and continue past invalid items to collect their errors.

    Raises:
        BadPolicy: The first error, with the remaining errors in ``others``.
    """
    found, errors = [], list[BadPolicy]()
    for item in items:
        try:
            found.append(read(item))
        except BadPolicy as error:
            errors += (error, *error.others)
            if len(errors) >= MAX_ERRORS:
                break
    if errors:
        errors[0].others = errors[1:]
        raise errors[0]
    return found


def read_both(one: Callable[[], T], other: Callable[[], U]) -> tuple[T, U]:
    """Call two readers of different types, and collect their errors as :func:`read_each` does."""
    first, second = read_each((one, other), lambda read: read())
    return first, second  # type: ignore[return-value]


def describe_enforced_part(path: str) -> str:
    """Return the effect that a rule has without its field that is not enforced yet."""
    rule = _RULE_RE.match(path)
    if rule is None:
        return "its spec selects nothing" if path.endswith("nodeSelector") else "no pod has a label from this source"
    return f"{rule[0]} denies all peers on its ports" if rule["deny"] else f"{rule[0]} allows no traffic"


def path_in_object(at: Field) -> str:
    """Return a field's path from ``spec`` onwards, without the path of any enclosing List."""
    return at.path[at.path.index("spec") :]


class Mapping:
    """The fields of a mapping. A null field is an absent one, as in Kubernetes."""

    def __init__(self, at: Field, value: dict[str, Value]) -> None:
        self.at = at
        self._values = value

    def __iter__(self) -> Iterator[tuple[str, Field]]:
        return ((key, self._make_field(key, item)) for key, item in self._values.items() if item is not None)

    def __contains__(self, key: str) -> bool:
        return self._values.get(key) is not None

    def only(self, *known: str) -> "Mapping":
        """Reject all fields other than ``known``."""
        if unknown := [key for key, item in self._values.items() if key not in known and item is not None]:
            read_each(unknown, lambda key: self.require(key).refuse(f"unknown field{suggest(key, known)}"))
        return self

    def labels(self) -> Iterator[tuple[str, Field]]:
        """Yield the fields of a mapping of labels, and refuse a label whose value is null.

        An unset template variable leaves such a label. Skipping it would widen a selector.
        """
        for key, item in self._values.items():
            found = self._make_field(key, item)
            if item is None:
                found.refuse('the label has no value (null); give it one, or write "" for an empty value')
            yield key, found

    def get(self, key: str) -> Field | None:
        """Return a field that may be absent."""
        item = self._values.get(key)
        return None if item is None else self._make_field(key, item)

    def read(self, key: str, read: Callable[[Field], T], default: T) -> T:
        """Read a field that has a default."""
        item = self._values.get(key)
        return default if item is None else read(self._make_field(key, item))

    def listed(self, key: str) -> list[Field]:
        """Return the items of a list, which is empty if the field is absent."""
        return self.read(key, Field.items, [])

    def each(self, key: str, read: Callable[[Field], T]) -> tuple[T, ...]:
        """Read the elements of a list that may be absent, as :func:`read_each` does."""
        found = self.get(key)
        return () if found is None else tuple(read_each(found.items(), read))

    def inner(self, key: str) -> "Mapping":
        """Return a nested mapping, or an empty mapping if the field is absent."""
        found = self._make_field(key, self._values.get(key))
        return Mapping(found, {}) if found.value is None else found.mapping()

    def require(self, key: str) -> Field:
        """Return a field that must be there."""
        found = self._make_field(key, self._values.get(key))
        if found.value is None:
            found.refuse("is required")
        return found

    def _make_field(self, key: str, item: Value) -> Field:
        return Field(self.at.document, join_path(self.at.path, key), item)


def join_path(path: str, key: str) -> str:
    """Return the path of a key of the mapping at ``path``."""
    if not (key.isalpha() and key.isascii()) and not _PLAIN_KEY.fullmatch(key):
        return f"{path}[{key}]"
    return f"{path}.{key}" if path else key
