"""Finds endpoints by namespace and name, so that the CLI need not download them all. No I/O."""

from operator import attrgetter
from typing import Final

import msgspec

from cilia.contracts.identity_service import EndpointSearch, PodsLocated
from cilia.contracts.tables import Endpoint
from cilia.runtime.concurrency.time_slice import Steps
from services.identity.endpoints import EndpointIndex

PAGE_BYTES: Final = 400_000
MAX_MATCHES: Final = 20_000
"""Number of matches above which the caller reads the table, because each page searches again."""
ROWS_PER_STEP: Final = 1000
_SORT_KEY: Final = attrgetter("node", "id")


def search_endpoints(index: EndpointIndex, search: EndpointSearch) -> Steps[PodsLocated]:
    """Return one page of the matching endpoints, ordered by node and ID."""
    rows, found = index.in_namespace(search.namespace), list[Endpoint]()
    for first in range(0, len(rows), ROWS_PER_STEP):
        found += filter(search.matches, rows[first : first + ROWS_PER_STEP])
        if len(found) > MAX_MATCHES:
            return PodsLocated(())
        yield
    found.sort(key=_SORT_KEY)
    size = 0
    for count, row in enumerate(found):
        if size > PAGE_BYTES:
            return PodsLocated(tuple(found[:count]), total=index.count, has_more=True)
        size += len(msgspec.json.encode(row))
    return PodsLocated(tuple(found), total=index.count)
