"""Finds the nodes that can take over a leaving node's BGP routes to Services. No I/O.

Nodes can replace each other if they advertise the same Services to the same routers. A drained
node is about to stop, so nodes with other routers may replace it too.
"""

from bisect import bisect, insort
from typing import Final

from cilia.contracts.announcements import Announcements, ServiceChoice
from cilia.contracts.ids import NodeName
from cilia.model.allocation.index import Index

MAX_SUBSTITUTES: Final = 3
Group = frozenset[tuple[str, int, ServiceChoice]]
"""A router's address, an IP family and Services, for all that a node advertises."""


def _groups_of(row: Announcements) -> tuple[Group, Group]:
    """Return a node's group with its routers, and its group with any routers."""
    group = frozenset(
        (peering.address, export.family, export.services)
        for peering in row.peerings
        for export in row.exports
        if export.services and export.peer_config == peering.peer_config
    )
    return group, frozenset(("any", family, services) for _, family, services in group)


class Substitutes:
    """The nodes of each group that stay, and those that are leaving."""

    def __init__(self) -> None:
        self._staying: dict[Group, list[str]] = {}
        self._leaving = Index[Group, str, bool]()
        self._changed: set[Group] = set()

    def update(self, name: str, old: Announcements, new: Announcements) -> None:
        """Record the change of a node's row."""
        if (_groups_of(old), old.is_leaving) == (_groups_of(new), new.is_leaving):
            return
        for row, is_added in ((old, False), (new, True)):
            for group in filter(None, _groups_of(row)):
                self._changed.add(group)
                if row.is_leaving:
                    self._leaving.set(group, name, is_added or None)
                elif is_added:
                    insort(self._staying.setdefault(group, []), name)
                else:
                    self._staying[group].remove(name)
                    if not self._staying[group]:
                        del self._staying[group]

    def take_outdated(self) -> list[str]:
        """Return the leaving nodes whose group has changed since the previous call."""
        changed, self._changed = self._changed, set()
        return sorted({name for group in changed for name in self._leaving[group]})

    def choose(self, name: str, row: Announcements) -> tuple[NodeName, ...]:
        """Return the staying nodes that follow a node by name, which keeps the choice stable."""
        same_routers, any_routers = _groups_of(row)
        names = self._staying.get(any_routers if row.draining else same_routers, [])
        start = bisect(names, name)
        return tuple(NodeName(names[(start + step) % len(names)]) for step in range(min(MAX_SUBSTITUTES, len(names))))
