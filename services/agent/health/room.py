"""Health of the paths to other nodes: the loops that probe them, and what they found."""

import asyncio
import random
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import NodeHealth, PeerHealth
from cilia.contracts.tables import Node
from cilia.lifecycle import Loop
from cilia.metrics import Metrics, Series
from services.agent.config import Config
from services.agent.health.peers import Peers
from services.agent.health.prober import Prober, Send
from services.agent.health.sockets import send_probe
from services.agent.room import Room


class HealthRoom(Room):
    """This node's row of the matrix. A peer that ails is no error of the agent's.

    Args:
        tell: Listener to a peer of which other probes fail than before.
    """

    def __init__(self, config: Config, tell: Callable[[PeerHealth], None], send: Send | None = None) -> None:
        self._is_on = config.health.period_seconds > 0
        self._peers = Peers(config.node, random.Random(config.node))
        self._prober = Prober(config.health, self._peers, send or partial(send_probe, config.health), tell)

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Take changes of the table of nodes."""
        if self._is_on:
            self._peers.feed(upserts, removes, asyncio.get_running_loop().time())

    def summarize(self) -> NodeHealth | None:
        """Return the row; None if probes are off."""
        return self._peers.summarize(self._prober.round_seconds) if self._is_on else None

    def loops(self) -> dict[str, Loop]:
        """Return the loops that probe."""
        return (
            {"peer rounds": self._prober.run_rounds, "peer rechecks": self._prober.run_rechecks} if self._is_on else {}
        )

    def measure(self, metrics: Metrics) -> None:
        """Show the counters, and how many peers are in each state; no series names one."""
        metrics.count("health_probes", self._prober.counters)
        metrics.gauges(
            "cilium_node_health_connectivity_status", "other nodes, by what this one's probes find", self._count_peers
        )

    def _count_peers(self) -> Series:
        row = self.summarize()
        for state, number in row.counts.items() if row else ():
            yield {"type": "node", "status": state.replace("pending", "unknown")}, number
