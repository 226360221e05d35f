"""Sums flows into traffic between workloads, for ``cilia top`` and the service map. No I/O.

Both nodes report a connection between their pods, so it is counted only at the destination. If
egress allows it and ingress denies it, it counts as a drop and not as a flow, just as within one
node. Drops need no deduplication. A connection to a remote cluster is counted at the source,
because that cluster's flows are not received.
"""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from cilia.abi.enums import TcpFlag
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind
from cilia.contracts.identities import is_pod
from cilia.contracts.ids import Identity
from cilia.contracts.labels import cluster_in
from cilia.contracts.names import POD_OF, in_cluster, workload_of

Pair = tuple[str, str]
"""Client and server, each as ``[cluster/]namespace/workload`` or as an entity such as ``world``."""

MAX_PAIRS: Final = 10_000
OVERFLOW_PAIR: Final[Pair] = ("others", "others")
"""The pair that collects the traffic of all pairs over the limit."""
MAX_NAME_LENGTH: Final = 63 + 1 + 63 + 1 + 253
"""Maximum length of ``cluster/namespace/name``. It is enforced because names are kept in memory,
and a node could send names of any size.
"""

_DNS_NAME: Final = re.compile(r"[a-z0-9_.?-]{1,253}")
_workload = lru_cache(maxsize=4096)(workload_of)


@dataclass(slots=True)
class Traffic:
    """Counts of new connections, dropped packets and bytes.

    Bytes cover both directions, and come only from flows of the kind ``record``.
    """

    flows: int = 0
    drops: int = 0
    bytes: int = 0

    def add(self, other: "Traffic") -> None:
        """Add the counts of ``other`` to these counts."""
        self.flows += other.flows
        self.drops += other.drops
        self.bytes += other.bytes


class TrafficCounter:
    """Traffic by client and server, for at most ``limit`` pairs in addition to
    :data:`OVERFLOW_PAIR`.

    Args:
        is_one_sided: The flows come from one node or direction, so they need no deduplication.
        by_name: Count external addresses under their DNS names instead of ``world``.
    """

    def __init__(self, limit: int = MAX_PAIRS, *, is_one_sided: bool = False, by_name: bool = False) -> None:
        self._pair_of = named_pair_of if by_name else pair_of
        self._limit = limit
        self._is_one_sided = is_one_sided
        self._pairs: dict[Pair, Traffic] = {}

    def add(self, flows: Iterable[Flow]) -> None:
        """Count flows of any kind."""
        for flow in flows:
            if flow.kind is FlowKind.DROP:
                self._traffic_of(flow).drops += 1
            elif self._is_one_sided or not continues_to_pod(flow):
                if flow.kind is FlowKind.RECORD and flow.bytes:
                    self._traffic_of(flow).bytes += flow.bytes
                elif _is_new_flow(flow):
                    self._traffic_of(flow).flows += 1

    def take(self) -> dict[Pair, Traffic]:
        """Return the counts, and reset them."""
        pairs, self._pairs = self._pairs, {}
        return pairs

    def _traffic_of(self, flow: Flow) -> Traffic:
        pair = self._pair_of(flow)
        return self._pairs.get(pair) or self._pairs.setdefault(
            pair if len(self._pairs) < self._limit else OVERFLOW_PAIR, Traffic()
        )


def pair_of(flow: Flow) -> Pair:
    """Return the client and server workloads of a flow. For a reply, the sender is the server."""
    source = _peer_name(flow.source_endpoint, flow.source_labels, flow.source_owner)
    destination = _peer_name(flow.destination_endpoint, flow.destination_labels, flow.destination_owner)
    return (destination, source) if flow.is_reply else (source, destination)


def named_pair_of(flow: Flow) -> Pair:
    """Return the workloads of a flow, but the first DNS name for an external server that has one.

    The name always has a dot, so that it cannot pass for an entity such as ``host``.
    """
    pair, names = pair_of(flow), flow.source_names if flow.is_reply else flow.destination_names
    if not (names and _DNS_NAME.fullmatch(names[0])):
        return pair
    return pair[0], names[0] if "." in names[0] else f"{names[0]}."


def entity_of(labels: Collection[str]) -> str:
    """Return a display name, such as ``world``, for a peer that is not a known pod; else empty."""
    if cluster := cluster_in(labels):
        return POD_OF + cluster
    entity = next((label.removeprefix("reserved:") for label in labels if label.startswith("reserved:")), "")
    return "" if entity == "unknown" else entity


def _peer_name(pod: str, labels: tuple[str, ...], owner: str) -> str:
    name = in_cluster(cluster_in(labels), pod) or entity_of(labels)
    if not (0 < len(name) <= MAX_NAME_LENGTH and len(owner) <= MAX_NAME_LENGTH and (name + owner).isprintable()):
        return "unknown"
    return _workload(name, owner) if pod else name


def continues_to_pod(flow: Flow) -> bool:
    """Return True if another node of the local cluster gives the flow's final verdict."""
    is_leaving = flow.direction is Direction.EGRESS and is_pod(Identity(flow.destination_identity))
    return is_leaving and not cluster_in(flow.destination_labels)


def _is_new_flow(flow: Flow) -> bool:
    """Return True if a verdict seems to start a connection.

    Verdicts also occur after a policy change. These are recognisable only if the packet is a reply,
    or is TCP without SYN.
    """
    may_be_first = flow.protocol != "tcp" or bool(flow.tcp_flags & TcpFlag.SYN)
    return flow.kind is FlowKind.VERDICT and not flow.is_reply and may_be_first
