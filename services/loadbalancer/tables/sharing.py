"""Reports how many backends each cluster of a mesh contributes to a Service. No I/O."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Final

from cilia.contracts.services import BackendState, Service
from cilia.contracts.sharing import Offer, Sharing
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import family_of
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.candidates import NO_OVERRIDE, BackendCandidates

MAX_UNMATCHED_PORTS: Final = 8
MAX_PORT_NAME_LENGTH: Final = 63


@dataclass(slots=True)
class _Tally:
    """An :class:`Offer` while it is being counted."""

    ports: set[tuple[str, int]] = field(default_factory=set)
    families: set[int] = field(default_factory=set)
    states: Counter[str] = field(default_factory=Counter)
    serving: int = 0
    marked: int = 0
    left_out: int = 0

    def offer(self, service: Service) -> Offer:
        """Return the result. Its size is bounded, because a remote cluster chooses the ports."""
        matched = self.ports & {(port.name, port.protocol) for port in service.ports}
        unmatched = sorted(self.ports - matched)[:MAX_UNMATCHED_PORTS]
        ports = (*sorted(matched), *((name[:MAX_PORT_NAME_LENGTH], protocol) for name, protocol in unmatched))
        return Offer(ports, tuple(sorted(self.families)), dict(self.states), self.serving, self.marked, self.left_out)


def summarise(cache: Cache, candidates: BackendCandidates) -> Steps[Sharing]:
    """Compare what remote clusters share for a Service with its rows in the backends table."""
    tallies, marks = defaultdict[str, _Tally](_Tally), cache.catalog.marks[candidates.name]
    for (cluster, address), shared in cache.remotes.backends[candidates.name].items():
        tallies[cluster].ports.update((name, protocol) for name, protocol, port in shared.ports if port)
        tallies[cluster].families.add(family_of(address))
        yield
    for address, members in candidates.members.items():
        for member in members:
            if member.cluster and candidates.queues and not candidates.queues.is_within_limit(member):
                tallies[member.cluster].left_out += 1
        for key, member in candidates.at(address).items():
            row, tally = cache.tables.backends[key], tallies[member.cluster]
            mark, _ = marks.get(member.tag, (NO_OVERRIDE, 0))
            tally.states[row.state] += 1
            tally.serving += row.state is BackendState.ACTIVE and row.weight > 0
            tally.marked += mark.state is not BackendState.ACTIVE or mark.weight == 0
        yield
    local = tallies.pop("", _Tally())
    offers = {cluster: tally.offer(candidates.service) for cluster, tally in tallies.items()}
    return Sharing(candidates.service, local.states.total(), local.serving, offers)
