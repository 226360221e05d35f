"""Compares today's interface with the inventory of each release (docs/compatibility.md).

An inventory maps an owner, such as ``command policy apply``, to the names that it offers. The
collectors also run inside the tree of a release, so they import the product by name only.
"""

from collections.abc import Iterator
from typing import Final

ANY: Final = "..."
"""Name of an owner that offers every name."""
Inventory = dict[str, list[str]]
Facts = Iterator[tuple[str, str]]
"""Pairs of an owner and one name that it offers."""
