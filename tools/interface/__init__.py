"""Checks that Cilia keeps the interface of its latest release (docs/reference/compatibility.md).

An *inventory* lists the public names and their types. For example, the entry
``command policy apply`` lists that command's flags. release.txt is the release's inventory.
"""

from collections.abc import Iterator

Inventory = dict[str, list[str]]
Facts = Iterator[tuple[str, str]]
"""Pairs of an owner and one name that it offers."""
