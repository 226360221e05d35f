"""Translates a filter by Service for recorded flows, which have only workloads and ports."""

from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from cilia.cli.commands.observe.pods import find_pods, workloads_of
from cilia.cli.commands.output import warn
from cilia.client.flows.filters import Term, read_peers, side_filter
from cilia.client.session import Session
from cilia.contracts.flow_events import FlowFilter, PeerFilter
from cilia.contracts.services import BACKENDS, SERVICES, shard_of
from cilia.flows.selection import FlowEnd, PeerSelection


async def read_backend_filters(session: Session, term: Term, namespaces: Sequence[str]) -> list[FlowFilter]:
    """Return filters, which are ORed, for the current backends of a term's Services."""
    selection = PeerSelection(*read_peers(term, namespaces))
    rows = await session.read(SERVICES)
    services = {name: row for name, row in rows.items() if selection.matches(FlowEnd("", 0, 0, "", (), name))}
    addresses = defaultdict[tuple[int, int], list[str]](list)
    for key in await session.read(BACKENDS, shards={*map(shard_of, services)}) if services else ():
        for port, target in zip(
            services[key.service].ports if key.service in services else (), key.ports, strict=False
        ):
            if target:
                addresses[port.protocol, target].append(key.address)
    if not addresses:
        warn(f"{term.option} {term.text}: no Service with backends currently matches")
    filters = []
    for (protocol, target), some in addresses.items():
        pods = find_pods(await session.endpoints_at(some), [PeerFilter(pods=("*",))])
        peers = (PeerFilter(prefixes=tuple(some)), *workloads_of(pods))
        filters += [side_filter(term.side, replace(peer, ports=(target,)), (protocol,)) for peer in peers]
    return filters
