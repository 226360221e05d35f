"""Finds the recorded clients of gateways that a change newly denies one of their backends.

The record has a client's connection and the gateway's, but not which route joined them.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Final

from cilia.contracts.flows import RecordedPeer
from cilia.contracts.gateway_labels import gateway_of
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import ObservedFlow, name_of

THROUGH_GATEWAY: Final = "the gateway denies its requests for"
MAX_NAMED: Final = 3


def find_denied_clients(
    flows: Sequence[ObservedFlow], before: FlowEvaluator | None, after: FlowEvaluator
) -> Iterator[tuple[ObservedFlow, str]]:
    """Yield the flows to a gateway that may lose some of their requests, each with the reason."""
    clients, backends = defaultdict[str, list[ObservedFlow]](list), defaultdict[str, list[ObservedFlow]](list)
    gateway_at = cache(gateway_of)
    for flow in (each for each in flows if each.passed and each.packet == each.packet.connection):
        for found, end in ((clients, flow.destination), (backends, flow.source)):
            if gateway := gateway_at(end.labels):
                found[gateway].append(flow)
    for gateway in sorted(clients.keys() & backends.keys()):
        used = backends[gateway]
        find_old, find_new = (each.index_denials(used) if each else _nothing for each in (before, after))
        for flow in clients[gateway]:
            if denied := find_new(flow.source) & ~find_old(flow.source):
                names = sorted({name_of(each.destination) for at, each in enumerate(used) if denied >> at & 1})
                more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
                yield flow, f"{THROUGH_GATEWAY} {', '.join(names[:MAX_NAMED])}{more}"


def _nothing(_: RecordedPeer) -> int:
    return 0
