"""Checks that the pods named in filters exist, because a typo would look like a lack of traffic."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_network
from typing import Final

from cilia.cli.commands.output import warn
from cilia.cli.commands.session import try_lookup
from cilia.client.flows.filters import LOCAL_SELECTOR, Term, localize_term, namespaces_of, read_peers
from cilia.client.session import Session
from cilia.contracts.flow_events import PeerFilter
from cilia.contracts.labels import cluster_label
from cilia.contracts.mesh import cluster_of, endpoint_name
from cilia.contracts.tables import Endpoint
from cilia.flows.selection import FlowEnd, PeerSelection
from cilia.runtime.errors import Unknown

MAX_LOOKUPS: Final = 256
"""Size of a network up to which its addresses are looked up one by one."""


async def read_candidates(session: Session, peers: Sequence[PeerFilter]) -> list[Endpoint]:
    """Return at least the endpoints that :func:`find_pods` finds for some filters."""
    names = sorted({name.removesuffix("*").partition("/") for peer in peers for name in peer.pods + peer.workloads})
    networks = [ip_network(prefix) for peer in peers for prefix in peer.prefixes]
    if any(not namespace for namespace, _, _ in names) or any(each.num_addresses > MAX_LOOKUPS for each in networks):
        return await session.endpoints(of_mesh=True)
    found: list[Endpoint] = []
    for namespace, _, prefix in names:
        found += await session.endpoints(of_mesh=True, namespace=namespace, prefix=prefix)
    for network in networks:
        found += await session.endpoints_at([str(address) for address in network])
    return found


def find_pods(endpoints: Iterable[Endpoint], peers: Iterable[PeerFilter]) -> Iterator[FlowEnd]:
    """Yield the pods that any of the filters matches by name or address, with their clusters."""
    selections = [PeerSelection(peer) for peer in peers if peer.pods or peer.workloads or peer.prefixes]
    for pod in endpoints:
        labels = (cluster_label(cluster),) if (cluster := cluster_of(pod.node)) else ()
        ends = [
            FlowEnd(address, 0, pod.identity, f"{pod.namespace}/{pod.name}", labels, owner=pod.owner)
            for address in (pod.ipv4, pod.ipv6)
        ]
        if any(selection.matches(end) for selection in selections for end in ends):
            yield ends[0]


def workloads_of(pods: Iterable[FlowEnd]) -> list[PeerFilter]:
    """Return filters of the workloads of some pods, each in its own cluster."""
    by_cluster = defaultdict[tuple[str, ...], set[str]](set)
    for pod in pods:
        by_cluster[pod.labels or (LOCAL_SELECTOR,)].add(pod.workload)
    return [PeerFilter(tuple(names), labels=labels) for labels, names in by_cluster.items()]


async def require_pods(session: Session, terms: Sequence[Term]) -> None:
    """Check that each pod named in a filter exists.

    A namespace or a name with ``*`` only gives a warning, because matching pods may start later.

    Raises:
        Unknown: No pod has one of the names.
    """
    wanted = [term for term in terms if term.side and not term.is_negated]
    named = {term: read_peers(localize_term(term, session.cluster), namespaces_of(terms)) for term in wanted}
    named = {term: peers for term, peers in named.items() if peers[0].pods or peers[0].workloads}
    endpoints = await try_lookup(
        "endpoints", read_candidates(session, [peer for some in named.values() for peer in some])
    )
    for term, peers in named.items():
        if endpoints is None or any(find_pods(endpoints, peers)):
            continue
        if term.subject != "namespace" and not term.text.endswith("*"):
            known = await try_lookup("endpoints", session.suggestible_endpoints(of_mesh=True))
            raise Unknown("endpoint", term.text, map(endpoint_name, known or endpoints))
        warn(f"{term.option} {term.text}: no endpoint currently matches")
