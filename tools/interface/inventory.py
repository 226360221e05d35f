"""Collects, writes and reads an inventory: the list of a release's public names and interfaces."""

from collections.abc import Iterable
from itertools import chain

from tools.interface import Inventory
from tools.interface.commands import collect_commands
from tools.interface.python import describe_name
from tools.interface.services import collect_services


def collect(python_names: Iterable[str]) -> Inventory:
    """Return the inventory of the current directory's tree, with the given Python names."""
    found: dict[str, dict[str, None]] = {}
    for owner, name in chain(collect_commands(), collect_services(), *map(describe_name, python_names)):
        found.setdefault(owner, {})[name] = None
    return {owner: list(names) for owner, names in sorted(found.items())}


def format_inventory(inventory: Inventory) -> str:
    """Return one line for each list of names, with all owners that offer exactly that list."""
    owners: dict[str, list[str]] = {}
    for owner, names in inventory.items():
        owners.setdefault(" ".join(names), []).append(owner)
    return "".join(f"{', '.join(each)} -> {names}\n" for names, each in owners.items())


def parse_inventory(text: str) -> Inventory:
    """Read the text that :func:`format_inventory` wrote."""
    lines = (line.split(" -> ") for line in text.splitlines())
    return {owner: names.split() for owners, names in lines for owner in owners.split(", ")}
