"""Fetches the recorded flows from the recorder component, which counts each distinct flow."""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from msgspec import structs

from cilia.cli.commands.output import hint_if_slow, inform
from cilia.client.formatting import count, format_time
from cilia.client.hosts import add_node_labels
from cilia.client.session import Session
from cilia.contracts.flows import RECORDER_FLOWS, FlowPage, ListFlows, RecordedFlow, RecordedPeer
from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, Endpoint
from cilia.model.policy.observed.proposal import collapse_prefixes
from cilia.runtime.errors import Unavailable

PAGE_SIZE: Final = 1000
MAX_SEARCHES: Final = 200
FAILOVER_SECONDS: Final = 10.0


async def fetch_flows(session: Session, query: ListFlows, *, quietly: bool = False) -> list[RecordedFlow]:
    """Return all recorded flows that match a query. Print how many the recorder has evicted."""
    found: list[RecordedFlow] = []
    query = structs.replace(query, limit=PAGE_SIZE)
    while True:
        page = await _fetch_page(session, query)
        found += page.flows
        if not page.next:
            break
        query = structs.replace(query, after=page.next)
    missed = f"; {page.evicted} are missing because the recorder was full" if page.evicted else ""
    if not quietly:
        inform(f"{count(len(found), 'distinct flow')}, recorded since {format_time(page.since_ns)}{missed}")
    return found


async def add_addresses(session: Session, flows: list[RecordedFlow]) -> list[RecordedFlow]:
    """Return flows with the addresses of all pods that have a peer's labels, for an ``ipBlock``.

    A node gets its labels, for a ``nodeSelector``.
    """
    flows = await add_node_labels(session, flows)
    addresses: defaultdict[tuple[str, ...], set[str]] = defaultdict(set)
    for labels, row in await find_pods_of(session, flows):
        addresses[labels].update(filter(None, (row.ipv4, row.ipv6)))
    prefixes = {key: tuple(map(str, collapse_prefixes(some))) for key, some in addresses.items() if key}

    def completed(peer: RecordedPeer) -> RecordedPeer:
        return structs.replace(peer, prefixes=prefixes[peer.labels]) if peer.labels in prefixes else peer

    return [
        structs.replace(flow, source=completed(flow.source), destination=completed(flow.destination)) for flow in flows
    ]


async def find_pods_of(session: Session, flows: Iterable[RecordedFlow]) -> list[tuple[tuple[str, ...], Endpoint]]:
    """Return the pods that have the labels of a flow's source or destination, with those labels."""
    peers = {peer.labels for flow in flows for peer in (flow.source, flow.destination)}
    labels = {identity: row.labels for identity, row in (await session.read(IDENTITIES)).items() if row.labels in peers}
    rows = await _read_candidates(session, labels.values())
    return [(labels[row.identity], row) for row in rows if row.identity in labels]


async def _read_candidates(session: Session, peers: Collection[tuple[str, ...]]) -> Iterable[Endpoint]:
    """Return the endpoints in the peers' namespaces, or all if those are many or unknown."""
    prefix = f"{DEFAULT_SOURCE}:{NAMESPACE}="
    namespaces = {next((each.removeprefix(prefix) for each in peer if each.startswith(prefix)), "") for peer in peers}
    # A gateway's replicas may run outside the namespace that their labels name.
    if "" in namespaces or len(namespaces) > MAX_SEARCHES or any(map(gateway_of, peers)):
        return (await session.read(ENDPOINTS)).values()
    return await session.endpoints_in(namespaces)


async def _fetch_page(session: Session, query: ListFlows) -> FlowPage:
    """Request a page of flows. Retry for as long as a failover of the recorder may take."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + FAILOVER_SECONDS
    with hint_if_slow("waiting for the recorder"):
        while True:
            try:
                return await session.call(RECORDER_FLOWS, query)
            except Unavailable:
                if loop.time() > deadline:
                    raise
            await asyncio.sleep(0.2)
