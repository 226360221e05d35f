"""Pods that filters name: a misspelt one would be listened to for ever, or look like silence."""

from collections.abc import Iterable, Iterator, Sequence

from cilia.commands.observe.filters import Term, namespaces_of, read_peers
from cilia.commands.output import warn
from cilia.commands.session import Session, if_known
from cilia.contracts.flow_events import PeerFilter
from cilia.contracts.tables import Endpoint
from cilia.errors import Unknown
from cilia.selection import End, PeerSelection


def find_pods(endpoints: Iterable[Endpoint], peers: Iterable[PeerFilter]) -> Iterator[str]:
    """Yield ``namespace/name`` of the pods that one of some filters means by name or address."""
    selections = [PeerSelection(peer) for peer in peers if peer.pods or peer.workloads or peer.prefixes]
    for pod in endpoints:
        ends = [End(address, 0, pod.identity, f"{pod.namespace}/{pod.name}", ()) for address in (pod.ipv4, pod.ipv6)]
        if any(selection.matches(end) for selection in selections for end in ends):
            yield ends[0].pod


async def require_pods(session: Session, terms: Sequence[Term]) -> None:
    """Refuse names that no pod has; a namespace, or a name with ``*``, may get pods later.

    Raises:
        Unknown: Names the first.
    """
    named = {term: read_peers(term, namespaces_of(terms)) for term in terms if term.side and not term.is_negated}
    named = {term: peers for term, peers in named.items() if peers[0].pods or peers[0].workloads}
    endpoints = await if_known("which pods there are", session.endpoints()) if named else None
    for term, peers in named.items():
        if endpoints is None or any(find_pods(endpoints, peers)):
            continue
        if term.subject != "namespace" and not term.text.endswith("*"):
            raise Unknown("endpoint", term.text, (f"{each.namespace}/{each.name}" for each in endpoints))
        warn(f"{term.option} {term.text}: there is no such endpoint now")
