"""Computes the Service addresses that this node is eligible to announce. No I/O."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from cilia.contracts.services import BackendState
from services.agent.address import parse_packed
from services.agent.balancer.directory import ServiceView

SERVING: Final = (BackendState.ACTIVE, BackendState.TERMINATING)


class Candidacy:
    """Votes of the services that share an address: it takes one for this node, and none against."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._votes = Counter[tuple[bytes, bool]]()
        self.addresses: set[bytes] = set()

    def follow(self, before: ServiceView | None, after: ServiceView | None) -> set[bytes]:
        """Take a change of a service; return the addresses that came or went by it."""
        touched = set()
        for view, step in ((before, -1), (after, 1)):
            for vote in self._votes_of(view) if view else ():
                touched.add(vote[0])
                self._votes[vote] += step
                if not self._votes[vote]:
                    del self._votes[vote]
        wanted = {address for address in touched if self._votes[address, True] and not self._votes[address, False]}
        changed = wanted ^ (touched & self.addresses)
        self.addresses ^= changed
        return changed

    def _votes_of(self, view: ServiceView) -> Iterator[tuple[bytes, bool]]:
        """Yield a vote for each address, but none under the policy Local if no node serves."""
        for address in view.service.announced_ips:
            nodes = _serving_nodes(view, ":" in address) if view.service.balancing.external_local else {self._node}
            if nodes:
                with suppress(OSError, ValueError):  # the balancer tells of rows that can't be read
                    yield parse_packed(address), self._node in nodes


def _serving_nodes(view: ServiceView, is_ipv6: bool) -> set[str]:
    return {
        backend.node
        for key, backend in view.backends.items()
        if (":" in key.address) is is_ipv6 and backend.state in SERVING and backend.weight
        if backend.node and not backend.cluster
    }
