"""Adds DNS names to flows between a local pod or the node and an external address. The names come
from the cache of that client's DNS lookups.
"""

from collections.abc import Callable, Sequence
from functools import cache
from itertools import accumulate
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from cilia.abi.structs import Event
from cilia.contracts.flow_events import Flow
from cilia.contracts.identities import Reserved
from cilia.kernel.datapath.clock import UnixClock
from cilia.kernel.datapath.dns_cache import LearntAddress

MAX_NAMES: Final = 8
MAX_CHARACTERS: Final = 512
"""Total length of a flow's names, so that a batch of flows fits into a message."""
_HOST: Final = Reserved.HOST.value
_WORLD: Final = Reserved.WORLD.label

DnsCacheReader = Callable[[int], Callable[[bytes], Sequence[LearntAddress]]]
"""Given a local endpoint's ID, or 0 for the node, returns a reader of its records of an address."""


class DnsNames:
    """Adds DNS names to flows, and reads each cache record only once.

    Use an instance only for events that happened before it was created, so that a connection never
    misses the DNS lookup that preceded it.
    """

    def __init__(self, learnt: DnsCacheReader) -> None:
        reader_of = cache(learnt)
        self._records = cache(lambda endpoint, address: reader_of(endpoint)(address))

    def add(self, events: Sequence[Event], flows: list[Flow], clock: UnixClock) -> None:
        """Replace each flow that has a named external end. ``clock`` gave the flows their times."""
        offset_ns = clock.offset_ns
        for at, flow in enumerate(flows):
            if (flow.source_id or flow.source_identity == _HOST) and _WORLD in flow.destination_labels:
                field, records = "destination_names", self._records(flow.source_id, events[at].destination)
            elif (flow.destination_id or flow.destination_identity == _HOST) and _WORLD in flow.source_labels:
                field, records = "source_names", self._records(flow.destination_id, events[at].source)
            else:
                continue
            if records and not flow.frontend:
                names, expired_ns = _names_at(records, flow.time_ns - offset_ns)
                unix_ns = expired_ns and round(expired_ns + offset_ns, -6)  # without jitter
                flows[at] = replace(flow, names_expired_ns=unix_ns, **{field: names})


def _names_at(records: Sequence[LearntAddress], time_ns: int) -> tuple[tuple[str, ...], int]:
    """Return the names that were valid at a time and 0, or else the last name and its expiry."""
    valid = sorted((each for each in records if each.expires_ns > time_ns), key=attrgetter("learnt_ns"), reverse=True)
    if not valid:
        last = max(records, key=attrgetter("expires_ns"))
        return (last.name or ".",), last.expires_ns
    names = [*dict.fromkeys(each.name or "." for each in valid)][:MAX_NAMES]
    fitting = sum(length <= MAX_CHARACTERS for length in accumulate(map(len, names)))
    return tuple(sorted(names[:fitting])), 0
