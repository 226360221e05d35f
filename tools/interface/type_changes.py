"""Finds the types that changed in a way that breaks a program written for the release."""

import builtins
from collections.abc import Iterator, Sequence
from pkgutil import resolve_name
from typing import Final

from tools.interface import Inventory
from tools.interface.kinds import ANY_KIND, Direction

_WIDER_NUMBERS: Final = {"int": "float", "integer": "number"}


def lists_types(owner: str) -> bool:
    """Return True if an owner of an inventory lists types, and False if it lists names."""
    return owner.partition(" ")[0] in tuple(Direction)


def find_type_changes(released: Inventory, today: Inventory) -> Iterator[str]:
    """Yield ``owner path was KINDS, is KINDS`` for each change. Removed names are not listed."""
    for owner in filter(lists_types, released):
        direction, _, name = owner.partition(" ")
        old, new = _by_path(released[owner]), _by_path(today.get(owner, ()))
        for path, after in new.items():
            _, bracket, rest = path.partition("[")
            before = old.get(path) or old.get(f"*{bracket}{rest}")  # a map's type binds new fields too
            if before and not _is_compatible(Direction(direction), before, after):
                yield f"{name} {path} was {'|'.join(before)}, is {'|'.join(after)}"


def _by_path(words: Sequence[str]) -> dict[str, list[str]]:
    kinds: dict[str, list[str]] = {}
    for word in words:
        path, _, kind = word.partition(":")
        kinds.setdefault(path, []).append(kind)
    return kinds


def _is_compatible(direction: Direction, before: Sequence[str], after: Sequence[str]) -> bool:
    accepts_old = all(any(_includes(new, old) for new in after) for old in before)
    gives_only_old = all(any(_includes(old, new) for old in before) for new in after)
    return (accepts_old or direction is Direction.OUTPUT) and (gives_only_old or direction is Direction.INPUT)


def _includes(wide: str, narrow: str) -> bool:
    """Return True if every value of the kind ``narrow`` is also one of ``wide``."""
    plain = narrow.partition("=")[0]
    if wide in (narrow, plain, ANY_KIND, _WIDER_NUMBERS.get(plain)):
        return True
    base, derived = _find_class(wide), _find_class(plain)
    if base is None or derived is None:  # an internal class may have moved
        return "=" not in wide and wide.rpartition(".")[2] == plain.rpartition(".")[2]
    try:
        return base is derived or (derived is not bool and issubclass(derived, base))
    except TypeError:  # a Protocol, which issubclass() cannot test
        return base in derived.__mro__


def _find_class(kind: str) -> type | None:
    """Return the class of a name, if it still exists."""
    try:
        found = resolve_name(kind) if "." in kind else getattr(builtins, kind)
    except (ImportError, AttributeError, ValueError):
        return None
    return found if isinstance(found, type) else None
