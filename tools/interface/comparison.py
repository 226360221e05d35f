"""Finds the public names, such as flags, that the release had and the current code lacks."""

import re
from collections.abc import Iterator, Sequence
from itertools import takewhile

from tools.interface import Inventory
from tools.interface.type_changes import lists_types


def find_removals(released: Inventory, today: Inventory) -> Iterator[str]:
    """Yield ``owner name`` for each removal. The parts of a removed object are not listed."""
    for owner, names in released.items():
        parent = _parent(owner)
        if lists_types(owner) or (
            parent is not None
            and parent[1] in released.get(parent[0], ())
            and parent[1] not in today.get(parent[0], ())
        ):
            continue
        if owner.startswith("arguments "):
            yield from (f"{owner} {each}" for each in _broken_arguments(names[1:-1], today.get(owner, [])[1:-1]))
        else:
            yield from (f"{owner} {name}" for name in names if not _is_offered(name, today.get(owner, ())))


def _is_offered(name: str, today: Sequence[str]) -> bool:
    """Return True if a name is listed. A flag without a list of choices offers every value."""
    flag, equals, _ = name.partition("=")
    if equals and flag in today and not any(each.startswith(f"{flag}=") for each in today):
        return True
    return name in today


def _parent(owner: str) -> tuple[str, str] | None:
    """Return the owner that lists this owner, and the name under which it is listed."""
    if found := re.fullmatch(r"arguments (\S+:\w+)\.(\w+)", owner):
        return f"members {found[1]}", found[2]
    if found := re.fullmatch(r"(?:arguments|members|enum) (\S+):(\w+)", owner):
        return f"python {found[1]}", found[2]
    if found := re.fullmatch(r"((?:json|helm) .*)\.(\w+)(?:\[]|\.\*)*", owner):
        return found[1], found[2]
    if found := re.fullmatch(r"(command .*) (\S+)", owner):
        return found[1], found[2]
    if found := re.fullmatch(r"labels (\w+)", owner):
        return "metrics", found[1]
    return None


def _broken_arguments(released: Sequence[str], today: Sequence[str]) -> Iterator[str]:
    """Yield the parameters that break a call written for the release."""
    old_places, new_places = (_positional(each) for each in (released, today))
    for parameter in released:
        name = parameter.rstrip("=")
        if parameter != "*" and name not in today and f"{name}=" not in today:
            yield name
        elif name in old_places and (name not in new_places or old_places.index(name) != new_places.index(name)):
            yield f"{name}:moved"
    yield from (f"{each}:required" for each in today if each != "*" and not each.endswith("=") and each not in released)


def _positional(parameters: Sequence[str]) -> list[str]:
    return [each.rstrip("=") for each in takewhile(lambda each: each != "*", parameters)]
