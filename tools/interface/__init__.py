"""Checks that Cilia keeps the interface of earlier releases (docs/reference/compatibility.md).

Each release has an *inventory*, which lists its public names and their types. For example, the
entry ``command policy apply`` lists that command's flags. The modules that collect an inventory
also run in the source trees of old releases, so they look up Cilia's modules by name at run time.
"""

from collections.abc import Iterator
from typing import Final

ANY: Final = "..."
"""Name of an owner that offers every name."""
Inventory = dict[str, list[str]]
Facts = Iterator[tuple[str, str]]
"""Pairs of an owner and one name that it offers."""
