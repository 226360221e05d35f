"""Describes one object that Cilium left on the node, such as a device or a file, and how to remove
it.
"""

from collections.abc import Callable
from typing import NamedTuple


class Leftover(NamedTuple):
    """An item. Finding it changes nothing, so a dry run lists what a real run removes."""

    kind: str
    name: str
    remove: Callable[[], object] | None
    """None if the item must stay."""
    reason: str = ""
    """Why the item must stay."""
