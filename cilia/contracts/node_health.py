"""Health of the paths between nodes, as each agent finds it by probing the others.

An agent's row of the matrix is the field ``health`` of its answer to the call ``status``
(:class:`~.agent.AgentStatus`); None where probes are off. docs/health.md says what is probed.
"""

from enum import StrEnum
from typing import Final

from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Count, Message

WHOLE_ROW: Final = 32
"""Most peers of which an agent lists all."""
MOST_AILING: Final = 8
"""Peers that it lists in a bigger cluster: only ailing ones, the unreachable first."""


class Reachability(StrEnum):
    """Verdict of one node on another."""

    PENDING = "pending"
    """It was not probed yet."""
    REACHABLE = "reachable"
    IMPAIRED = "impaired"
    """Some probes fail, but the pods' path answers in each family."""
    UNREACHABLE = "unreachable"
    """Nothing answers on the pods' path, in one family at least."""


class PeerHealth(Message, frozen=True):
    """Cell of the matrix."""

    node: NodeName
    state: Reachability = Reachability.PENDING
    failing: tuple[str, ...] = ()
    """Probes without an answer, as ``pods|node/icmp|tcp/ipv4|ipv6``: ``pods/tcp/ipv6``."""
    detail: str = ""
    """The same for people: ``no answer on the pods' path``."""
    round_trip_ms: float = 0.0
    """Time of the fastest answer, on the pods' path if there was one; 0: none."""
    probed_ns: int = 0
    """Unix time in ns of the latest probes."""


class NodeHealth(Message, frozen=True):
    """Row of the matrix: what one node finds of the others."""

    period_seconds: float
    """Time in which it probes each of them once."""
    counts: dict[str, Count]
    """Numbers of all its peers, listed or not, by :class:`Reachability`."""
    peers: tuple[PeerHealth, ...]
