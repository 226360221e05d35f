"""Protects the Services of gateways, and warns about gateways in a change or a status. No I/O."""

import heapq
from collections.abc import Iterator
from typing import Final

from cilia.contracts.gateways import GatewayObjectStatus
from cilia.contracts.kinds import kind_of
from cilia.contracts.names import display_key
from cilia.contracts.origins import is_imported
from cilia.contracts.service_objects import PoolSpec, ServiceObject
from cilia.model.allocation.catalog import key_of
from cilia.model.allocation.errors import BadObject
from cilia.runtime.concurrency.time_slice import Steps
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.gateways.reports import describe_problems
from services.loadbalancer.state.readers import GATEWAY_AUTHOR, gateway_object, read_placement
from services.loadbalancer.tables.hooks import Admission, Desired

MAX_NAMED: Final = 5
"""Number of warnings of one type, so that one tenant's routes cannot hide all other warnings."""
_SEE_ALL: Final = "see 'cilia gateway list'"


class GatewayAdmission(Admission):
    """The checks of a change that concern gateways."""

    def __init__(self, tables: GatewayTables) -> None:
        self._tables = tables

    def complete(self, desired: Desired) -> Steps[Desired]:
        return self._tables.date_claims(desired)

    def check_author(self, old: ServiceObject, new: ServiceObject | None, author: str) -> None:
        if (
            old.author == GATEWAY_AUTHOR != author
            and (placed := read_placement(old))
            and (new or placed.nodes or old.spec.key.partition("/")[2] in self._tables.workloads)
            and (new and new.document) != old.document
        ):
            reason = "belongs to a gateway; change or delete its Gateway or Ingress instead"
            raise BadObject("", "keys", old.spec.key, reason)

    def find_orphans(self, desired: Desired) -> Steps[dict[str, str]]:
        """The leader would delete these Services later, but their addresses block the pools."""
        placements = self._tables.cache.tables.placements
        if not (placements and any(key.startswith(PoolSpec.kind) for key in desired)):
            return {}
        removed = placements.keys() & (yield from self._tables.find_removed(desired))
        return dict.fromkeys(sorted(set(map(key_of, removed)) - desired.keys()), GATEWAY_AUTHOR)

    def admit(self, desired: Desired, author: str) -> Steps[tuple[str, ...]]:
        """Return the problems of a change's objects, and those that it causes in other objects."""
        if is_imported(author) or author == GATEWAY_AUTHOR:
            return ()
        found = list[str]()
        for key, status in (yield from self._tables.preview(desired)).items():
            if spec := gateway_object(desired.get(key)):
                subject, known = display_key(key), spec.warnings  # the parser has reported them
            else:
                old = self._tables.statuses.get(key, GatewayObjectStatus())
                subject, known = (
                    f"this change affects {display_key(key)}",
                    (*describe_problems(key, old), *old.warnings),
                )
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
