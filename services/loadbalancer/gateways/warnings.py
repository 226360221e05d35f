"""Builds the warnings about gateways, for a change and for ``cilia status``. No I/O."""

import heapq
from collections.abc import Iterator, Mapping
from typing import Final

from cilia.contracts.gateways import GatewayObjectStatus
from cilia.contracts.kinds import kind_of
from cilia.contracts.names import display_key
from cilia.contracts.service_objects import ServiceObject
from cilia.runtime.concurrency.time_slice import Steps
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.gateways.statuses import describe_problems
from services.loadbalancer.state.readers import gateway_object

MAX_NAMED: Final = 5
"""Number of warnings of one type, so that one tenant's routes cannot hide all other warnings."""
_SEE_ALL: Final = "see 'cilia gateway list'"


def warn_about_change(tables: GatewayTables, desired: Mapping[str, ServiceObject | None]) -> Steps[tuple[str, ...]]:
    """Return the problems of a change's objects, and those that it causes in other objects."""
    found = list[str]()
    for key, status in (yield from tables.preview(desired)).items():
        if spec := gateway_object(desired.get(key)):
            subject, known = display_key(key), spec.warnings  # the parser has reported them
        else:
            old = tables.statuses.get(key, GatewayObjectStatus())
            subject, known = f"this change affects {display_key(key)}", (*describe_problems(key, old), *old.warnings)
        texts = dict.fromkeys((*describe_problems(key, status), *status.warnings))
        found += (f"{subject}: {text}" for text in texts if text not in known)
        yield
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
