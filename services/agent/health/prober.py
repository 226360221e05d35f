"""Prober: two loops that visit one peer at a time, so that their cost is the same in any cluster.

One makes rounds of those that are well, the other of those that ail; a peer's health is written by
the loop that has it. So dead nodes delay no round, and a recovery doesn't wait for one.
"""

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cilia.contracts.node_health import PeerHealth
from cilia.metrics import counter
from services.agent.config import HealthConfig
from services.agent.health.paths import Probe, judge, plan_probes
from services.agent.health.peers import Member, Peers

log = logging.getLogger(__name__)

VISITS_PER_PERIOD: Final = 10
"""Most visits of a round in the configured period: with more peers a round takes longer."""
ATTEMPTS: Final = 3
"""Outcomes in a row by which a probe comes to count as failing, or as answered again."""
RECOVERY_SECONDS: Final = 0.05
"""Pause after a peer that has recovered: the others probably have, too."""
HEAD_START_SECONDS: Final = 0.005
"""Lead of a visit's first probe, whose time would else include the work of sending the others."""
LONGEST_RECHECK_SECONDS: Final = 30.0
"""Longest pause between two rounds of the ailing. It grows with the cluster, since in the end all
agents recheck the same node.
"""
Send = Callable[[Probe], Awaitable[float | None]]
"""Sender of a probe, like :func:`~.sockets.send_probe`."""


@dataclass(slots=True)
class ProbeCounters:
    """Counters of single probes."""

    answered: int = counter("probes that another node answered")
    unanswered: int = counter("probes of other nodes that got no answer")
    unsent: int = counter("probes for which this node had no socket; they count against nobody")


class Prober:
    """Loops that keep the peers' health up to date.

    Args:
        tell: Listener to a peer of which other probes fail than before.
    """

    def __init__(self, config: HealthConfig, peers: Peers, send: Send, tell: Callable[[PeerHealth], None]) -> None:
        self._config = config
        self._peers = peers
        self._send = send
        self._tell = tell
        self._unsendable: set[str] = set()
        self.counters = ProbeCounters()

    @property
    def round_seconds(self) -> float:
        """Time in which each peer is visited once."""
        return self._config.period_seconds * max(1, len(self._peers) / VISITS_PER_PERIOD)

    async def run_rounds(self) -> None:
        """Visit the peers that are well, until cancelled; jitter keeps agents apart."""
        while True:
            await asyncio.sleep(self.round_seconds / (len(self._peers) or VISITS_PER_PERIOD) * random.uniform(0.8, 1.2))
            if (peer := self._peers.take_turn()) and not peer.health.failing:
                await self._visit(peer)

    async def run_rechecks(self) -> None:
        """Visit the peers that ail, until cancelled."""
        pause = self._config.period_seconds / VISITS_PER_PERIOD
        while True:
            await asyncio.sleep(min(self.round_seconds / VISITS_PER_PERIOD, LONGEST_RECHECK_SECONDS))
            for peer in filter(self._peers.__contains__, self._peers.ailing()):
                await self._visit(peer)
                await asyncio.sleep(pause if peer.health.failing else RECOVERY_SECONDS)

    async def _visit(self, peer: Member) -> None:
        own, before = self._peers.own, peer.health
        settled = asyncio.get_running_loop().time() - self._config.period_seconds / 2
        if own is None or max(own.known_since, peer.known_since) > settled:
            return  # the other's programs may not know this node yet, and would report a stranger
        answers: dict[Probe, float | None] = {}
        probes = plan_probes(own.row, peer.row)

        async def ask(probe: Probe) -> None:
            await asyncio.sleep(0 if probe is probes[0] else HEAD_START_SECONDS)
            try:
                answers[probe] = await self._confirm(probe, was_failing=probe.name in before.failing)
            except OSError as error:
                self._note_unsent(probe, error)
                if probe.name in before.failing:
                    answers[probe] = None

        await asyncio.gather(*map(ask, probes))
        if answers and peer in self._peers and own in self._peers:
            peer.health = after = judge(before.node, answers, time.time_ns())
            if after.failing != before.failing:
                level = logging.WARNING if after.failing else logging.INFO
                log.log(level, "node %s is %s: %s", after.node, after.state, after.detail or "all probes are answered")
                self._tell(after)
            elif after.failing and len(answers) < len(probes):  # those that prove a path may be unsent
                peer.health = replace(after, state=before.state, detail=before.detail)

    async def _confirm(self, probe: Probe, *, was_failing: bool) -> float | None:
        """Return the first outcome that is as before, or else the last of all attempts."""
        clock = asyncio.get_running_loop().time
        for _ in range(ATTEMPTS):
            started, seconds = clock(), await self._send(probe)
            self.counters.answered += seconds is not None
            self.counters.unanswered += seconds is None
            if (seconds is None) == was_failing:
                break
            if seconds is None:  # a route that is missing for a moment fails at once
                await asyncio.sleep(started + self._config.timeout_seconds - clock())
        return seconds

    def _note_unsent(self, probe: Probe, error: OSError) -> None:
        self.counters.unsent += 1
        if probe.name not in self._unsendable:
            self._unsendable.add(probe.name)
            log.warning("probe %s can't be sent from %s: %s", probe.name, probe.source, error)
