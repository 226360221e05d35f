"""Builds the warnings about gateways, for a change and for ``cilia status``. No I/O."""

import heapq
from collections.abc import Iterator, Mapping
from typing import Final

from cilia.contracts.kinds import kind_of
from cilia.contracts.names import display_key
from cilia.contracts.service_objects import ServiceObject
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.gateways.statuses import describe_problems

MAX_NAMED: Final = 5
"""Number of warnings of one type, so that one tenant's routes cannot hide all other warnings."""
_SEE_ALL: Final = "see 'cilia gateway list'"


def warn_about_change(tables: GatewayTables, desired: Mapping[str, ServiceObject | None]) -> tuple[str, ...]:
    """Return the problems of a change's objects, and those that it causes in other objects."""
    found = list[str]()
    for key, status in tables.preview(desired).items():
        known = () if key in desired else describe_problems(key, tables.statuses.get(key))
        subject = display_key(key) if key in desired else f"this change affects {display_key(key)}"
        found += (f"{subject}: {text}" for text in describe_problems(key, status) if text not in known)
    if len(found) > (limit := 4 * MAX_NAMED):
        found[limit:] = [f"{len(found) - limit:,} more warnings about gateways and routes are omitted"]
    return tuple(found)


def warn_about_state(tables: GatewayTables) -> Iterator[str]:
    """Yield the warnings for ``cilia status``. Gateways come before routes."""
    for key in heapq.nsmallest(MAX_NAMED, tables.problems, key=lambda key: (kind_of(key) != "Gateway", key)):
        yield f"{display_key(key)}: {tables.problems[key]}"
    if len(tables.problems) > MAX_NAMED:
        yield f"{len(tables.problems) - MAX_NAMED:,} more gateways or routes have problems; {_SEE_ALL}"
    reduced = (
        f"gateway {name}: {each.obstacle}"
        for name, each in tables.reports.items()
        if each.is_programmed and each.obstacle
    )
    yield from heapq.nsmallest(MAX_NAMED, reduced)
    yield from heapq.nsmallest(MAX_NAMED, (each.warning for each in tables.checks.values() if each.warning))
