"""Fetches the recorded flows from the recorder component, which counts each distinct flow."""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec import structs

from cilia.cli.commands.output import hint_if_slow, inform
from cilia.client.formatting import count, format_time
from cilia.client.hosts import add_node_labels
from cilia.client.session import Session
from cilia.contracts.flows import RECORDER_FLOWS, FlowPage, ListFlows, RecordedFlow, RecordedPeer
from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE, Label
from cilia.contracts.mesh import cluster_of, endpoint_name
from cilia.contracts.names import workload_of
from cilia.contracts.pod_criteria import NETWORK_KEYS
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, Endpoint
from cilia.model.label_filter import DEFAULT_FILTER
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
    """Return flows with the addresses and the further labels of all pods that have a peer's labels.

    A node gets its labels, for a ``nodeSelector``.
    """
    flows = await add_node_labels(session, flows)
    addresses: defaultdict[tuple[str, ...], set[str]] = defaultdict(set)
    omitted: defaultdict[tuple[tuple[str, ...], str], set[tuple[str, ...]]] = defaultdict(set)
    for labels, row in await find_pods_of(session, flows):
        addresses[labels].update(filter(None, (row.ipv4, row.ipv6)))
        omitted[labels, workload_of(endpoint_name(row), row.owner)].add(row.omitted_labels or ())
    prefixes = {key: tuple(map(str, collapse_prefixes(some))) for key, some in addresses.items() if key}
    further = {key: tuple(sorted(some)) for key, some in omitted.items() if any(some)}

    def completed(peer: RecordedPeer) -> RecordedPeer:
        if peer.labels not in prefixes:
            return peer
        more = further.get((peer.labels, peer.workload), ())
        return structs.replace(peer, prefixes=prefixes[peer.labels], omitted_labels=more)

    return [
        structs.replace(flow, source=completed(flow.source), destination=completed(flow.destination)) for flow in flows
    ]


async def find_pods_of(session: Session, flows: Iterable[RecordedFlow]) -> list[tuple[tuple[str, ...], Endpoint]]:
    """Return the pods that have the labels of a flow's source or destination, with those labels.

    A pod's identity may have gained or lost labels since, because of a selector. In the result,
    ``omitted_labels`` are therefore those that the recorded labels lack.
    """
    peers: defaultdict[tuple[str, ...], list[tuple[str, ...]]] = defaultdict(list)
    for labels in {peer.labels for flow in flows for peer in (flow.source, flow.destination)}:
        peers[_lasting_labels(labels)].append(labels)
    rows = (await session.read(IDENTITIES)).items()
    current = {identity: row.labels for identity, row in rows if _lasting_labels(row.labels) in peers}
    return [
        found
        for row in await _read_candidates(session, current.values())
        if (own := current.get(row.identity)) is not None
        for labels in peers[_lasting_labels(own)]
        if (found := _match_pod(row, own, labels))
    ]


@lru_cache(maxsize=4096)
def _lasting_labels(labels: tuple[str, ...]) -> tuple[str, ...]:
    """Return the labels that an identity has whatever selectors exist."""
    keys = (each.partition("=")[0].partition(":")[2] for each in labels)
    return tuple(
        label
        for label, key in zip(labels, keys, strict=True)
        if not (DEFAULT_FILTER.may_omit(key) or key in NETWORK_KEYS.values())
    )


def _match_pod(row: Endpoint, own: tuple[str, ...], labels: tuple[str, ...]) -> tuple[tuple[str, ...], Endpoint] | None:
    """Pair recorded labels with a pod whose identity has ``own``, if it can have had them."""
    if cluster_of(row.node):  # the values of its other labels are unknown
        return (labels, structs.replace(row, omitted_labels=())) if own == labels else None
    if own == labels:
        return labels, row
    full = {*own, *(row.omitted_labels or ())}
    for _, key, value in map(Label.parse, set(labels) - full):
        address = row.ipv6 if ":" in value else row.ipv4
        if not (key in NETWORK_KEYS.values() and address and ip_address(address) in ip_network(value)):
            return None
    return labels, structs.replace(row, omitted_labels=tuple(sorted(full.difference(labels))))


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
