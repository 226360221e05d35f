"""Fetches distinct flows from the recorder."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from msgspec import structs

from cilia.commands.observe.filters import VERDICTS
from cilia.commands.observe.words import BY_DEFAULT, BY_RULE
from cilia.commands.output import count, format_time, note, note_if_slow
from cilia.commands.session import Session
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import HTTP, TLS, DnsDetails, Flow, FlowKind, HttpDetails
from cilia.contracts.flows import FlowPage, ListFlows, PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, Endpoint
from cilia.errors import Unavailable
from cilia.policy.observed.proposal import collapse

PAGE: Final = 1000
MAX_SEARCHES: Final = 200
TAKE_OVER_SECONDS: Final = 10.0


def as_event(flow: RecordedFlow) -> Flow:
    """Convert a recorded flow to its latest event, so that the same filters and formats apply."""
    source, destination, is_denied = flow.source, flow.destination, flow.verdict is PolicyVerdict.DENIED
    return Flow(
        time_ns=flow.last_ns,
        node=NodeName(""),
        kind=FlowKind.DROP if is_denied else FlowKind.VERDICT,
        verdict=VERDICTS[flow.verdict],
        protocol=flow.protocol.lower(),
        source=source.address,
        destination=destination.address,
        destination_port=flow.port,
        source_identity=source.identity,
        destination_identity=destination.identity,
        source_endpoint=source.workload,
        destination_endpoint=destination.workload,
        direction=Direction.of(flow.egress),
        reason=(BY_RULE if flow.policy else BY_DEFAULT) if is_denied else "",
        policy=flow.policy,
        source_labels=_labels(source),
        destination_labels=_labels(destination),
        isolated_by=flow.isolated_by,
        destination_names=destination.names,
        source_owner=_owner(source),
        destination_owner=_owner(destination),
        dns=DnsDetails(flow.query, "") if flow.query else None,
        http=_details(flow.request) if flow.request else None,
    )


def _details(request: RequestSummary) -> HttpDetails:
    scheme = TLS if not request.method else "https" if request.is_tls else HTTP
    return HttpDetails(scheme, request.method, path=request.path, server_name=request.server_name)


def _owner(peer: RecordedPeer) -> str:
    """Return an owner without a kind, so that filters do not shorten the workload's name."""
    return peer.workload and f"/{peer.workload.rpartition('/')[2]}"


def _labels(peer: RecordedPeer) -> tuple[str, ...]:
    """Return a peer's labels. Events use ``reserved:world`` for both IP families, so it is
    added.
    """
    return ("reserved:world", *peer.labels) if peer.address else peer.labels


async def fetch_flows(session: Session, query: ListFlows, *, quietly: bool = False) -> list[RecordedFlow]:
    """Return all recorded flows that match a query. Print how many the recorder has evicted."""
    found: list[RecordedFlow] = []
    query = structs.replace(query, limit=PAGE)
    while True:
        page = await _ask(session, query)
        found += page.flows
        if not page.next:
            break
        query = structs.replace(query, after=page.next)
    missed = f"; {page.evicted} are missing because the recorder was full" if page.evicted else ""
    if not quietly:
        note(f"{count(len(found), 'distinct flow')}, recorded since {format_time(page.since_ns)}{missed}")
    return found


async def add_addresses(session: Session, flows: list[RecordedFlow]) -> list[RecordedFlow]:
    """Return flows with the addresses of all pods that have a peer's labels, for an ``ipBlock``."""
    peers = {peer.labels for flow in flows for peer in (flow.source, flow.destination)}
    labels = {identity: row.labels for identity, row in (await session.read(IDENTITIES)).items() if row.labels in peers}
    addresses: defaultdict[tuple[str, ...], set[str]] = defaultdict(set)
    for row in await _read_candidates(session, labels.values()):
        if row.identity in labels:
            addresses[labels[row.identity]].update(filter(None, (row.ipv4, row.ipv6)))
    prefixes = {key: tuple(map(str, collapse(some))) for key, some in addresses.items() if key}

    def completed(peer: RecordedPeer) -> RecordedPeer:
        return structs.replace(peer, prefixes=prefixes[peer.labels]) if peer.labels in prefixes else peer

    return [
        structs.replace(flow, source=completed(flow.source), destination=completed(flow.destination)) for flow in flows
    ]


async def _read_candidates(session: Session, peers: Iterable[tuple[str, ...]]) -> Iterable[Endpoint]:
    """Return the endpoints in the peers' namespaces, or all if those are many or unknown."""
    prefix = f"{DEFAULT_SOURCE}:{NAMESPACE}="
    namespaces = {next((each.removeprefix(prefix) for each in peer if each.startswith(prefix)), "") for peer in peers}
    if "" in namespaces or len(namespaces) > MAX_SEARCHES:
        return (await session.read(ENDPOINTS)).values()
    return await session.endpoints_in(namespaces)


async def _ask(session: Session, query: ListFlows) -> FlowPage:
    """Request a page of flows. Retry for as long as a failover of the recorder may take."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + TAKE_OVER_SECONDS
    with note_if_slow("waiting for the recorder"):
        while True:
            try:
                return await session.request("recorder", "flows", query, FlowPage)
            except Unavailable:
                if loop.time() > deadline:
                    raise
            await asyncio.sleep(0.2)
