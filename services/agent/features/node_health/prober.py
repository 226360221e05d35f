"""Sends health probes to one node at a time, so that the cost does not grow with the cluster.

One loop probes the healthy nodes, and a separate loop rechecks the unhealthy nodes. Dead nodes
therefore do not delay the other probes, and a recovery is detected quickly.

In a large cluster, the first loop takes hours to reach every node. A third loop therefore sends a
few cheap probes to all nodes. If one gets no reply, the node receives the full set of probes, and
only that result decides its health.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, Protocol

from msgspec.structs import replace

from cilia.contracts.node_health import PeerHealth
from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.diagnostics.metrics import counter
from services.agent.base.config import Config
from services.agent.features.node_health.paths import Probe, ProbeResults, evaluate, plan_endpoint_probes, plan_probes
from services.agent.features.node_health.peers import PEERS_PER_ROUND, Member, Peers

log = logging.getLogger(__name__)

SHORT_PERIOD_SECONDS: Final = 10.0
"""Upper limit of the period for new and failing peers, whose results users wait for."""
SCANS_PER_PERIOD: Final = 60
MIN_SCAN_PERIOD_SECONDS: Final = 60.0
SCAN_BATCH_SIZE: Final = 6
"""Peers that share one wake-up, which costs more than a probe."""
ATTEMPTS: Final = 3
"""Number of consecutive equal results needed to mark a probe as failing or as recovered."""
RECOVERY_SECONDS: Final = 0.05
"""Delay after a peer has recovered. It is short because the others have probably recovered too."""
HEAD_START_SECONDS: Final = 0.005
"""Head start of a visit's first probe, so that sending the others does not inflate its latency."""
MAX_RECHECK_SECONDS: Final = 30.0
"""Maximum interval between rechecks of unhealthy peers. The interval grows with the cluster,
because all agents eventually recheck the same node.
"""


class Sender(Protocol):
    """Sends probes, like :class:`~.sockets.ProbeSockets`."""

    async def send(self, probe: Probe, /) -> float | None:
        """Return a probe's round-trip time in seconds, or None if there is no reply."""
        ...

    async def have_endpoints(self, gateways: Probe, /, *, after_loss: bool) -> bool:
        """Return True if the health endpoints behind the two gateways of a probe are in service."""
        ...


class _EndpointGone(Exception):
    """A probe was lost because a health endpoint went out of service."""


@dataclass(slots=True)
class ProbeCounters:
    """Counters of single probes."""

    answered: int = counter("health probes to other nodes that got a reply")
    unanswered: int = counter("health probes to other nodes that got no reply")
    unsent: int = counter("health probes not sent because of a local socket error; not counted as failures")


class Prober:
    """Loops that keep the peers' health up to date.

    Args:
        notify: Called when a peer's set of failing probes changes.
    """

    def __init__(self, config: Config, peers: Peers, sender: Sender, notify: Callable[[PeerHealth], None]) -> None:
        self._config = config.health
        self._node_port_from = _node_port_client(config)
        self._peers = peers
        self._sender = sender
        self._notify = notify
        self._unsendable: set[str] = set()
        self._short_seconds = min(config.health.period_seconds, SHORT_PERIOD_SECONDS)
        self._joined, self._failed, self._grown = Wakeup(), Wakeup(), Wakeup()
        self.counters = ProbeCounters()
        self.visited = Signal[Member, ProbeResults]()

    @property
    def cycle_seconds(self) -> float:
        """Time in which each peer is visited once."""
        return self._config.period_seconds * self._peers.rounds_per_cycle

    def peers_changed(self) -> None:
        """End a long pause if a node has joined a small cluster, or start the scans."""
        if self._peers.has_unprobed_peers:
            self._joined.set()
        if len(self._peers) > PEERS_PER_ROUND:
            self._grown.set()

    async def run_rounds(self) -> None:
        """Visit the healthy peers until cancelled. Jitter keeps agents from synchronising."""
        while True:
            share = random.uniform(0.8, 1.2) / min(len(self._peers) or PEERS_PER_ROUND, PEERS_PER_ROUND)
            if self._peers.has_unprobed_peers:
                await asyncio.sleep(share * self._short_seconds)
            elif await self._joined.wait(share * self._config.period_seconds):
                continue
            if (peer := self._peers.next_peer()) and not peer.health.failing:
                await self._probe_peer(peer)

    async def run_scans(self) -> None:
        """Scan the peers while one round cannot visit them all, until cancelled."""
        clock, period = asyncio.get_running_loop().time, max(self._config.period_seconds, MIN_SCAN_PERIOD_SECONDS)
        while True:
            await self._grown.wait()
            await asyncio.sleep(random.uniform(0.1, 0.2) * period)
            order = self._peers.cycle()
            while len(self._peers) > PEERS_PER_ROUND:
                due = clock() + period * SCAN_BATCH_SIZE / min(len(self._peers), SCANS_PER_PERIOD)
                some = [peer for peer in islice(order, SCAN_BATCH_SIZE) if not peer.health.failing]
                for peer, is_suspect in zip(some, await asyncio.gather(*map(self._scan, some)), strict=True):
                    if is_suspect:
                        await self._probe_peer(peer)
                await asyncio.sleep(due - clock())

    async def run_rechecks(self) -> None:
        """Visit the unhealthy peers until cancelled."""
        delay = self._short_seconds / PEERS_PER_ROUND
        while True:
            if not self._peers.unhealthy():
                await self._failed.wait()
            await asyncio.sleep(min(delay * self._peers.rounds_per_cycle, MAX_RECHECK_SECONDS))
            for peer in filter(self._peers.__contains__, self._peers.unhealthy()):
                await self._probe_peer(peer)
                await asyncio.sleep(delay if peer.health.failing else RECOVERY_SECONDS)

    def _is_new(self, own: Member, peer: Member) -> bool:
        """Return True if the peer's programs may not know this node yet, and would report drops."""
        return max(own.known_since, peer.known_since) > asyncio.get_running_loop().time() - self._short_seconds / 2

    async def check_pod_path(self, peer: Member) -> None:
        """Send one SYN to a healthy peer's pod gateway, and visit the peer if it is lost."""
        if not peer.health.failing and await self._scan(peer, only="pods/tcp/ipv4"):
            await self._probe_peer(peer)

    async def _scan(self, peer: Member, *, only: str = "") -> bool:
        """Send a SYN on each path between the hosts, or one named probe; return True on a loss."""
        own = self._peers.own
        if own is None or self._is_new(own, peer):
            return False
        for probe in (
            each for each in plan_probes(own.row, peer.row) if each.protocol == "tcp" and only in ("", each.name)
        ):
            try:
                if await self._sender.send(probe) is None:
                    self.counters.unanswered += 1
                    return True
                self.counters.answered += 1
            except OSError as error:
                self._record_unsent(probe, error)
        return False

    async def visit(self, peer: Member) -> ProbeResults:
        """Send the full set of probes to a node, without recording its health."""
        own, before = self._peers.own, peer.health
        if own is None:
            return {}
        probes = plan_probes(own.row, peer.row)
        replies = await self._send_probes(probes, before)
        further = plan_endpoint_probes(own.row, peer.row, node_port_from=self._node_port_from)
        gateways = [each for each in probes if (each.path, each.protocol) == ("pods", "tcp")]
        for some in await asyncio.gather(*(self._probe_endpoints(each, replies, further, before) for each in gateways)):
            replies |= some
        return replies

    async def _probe_peer(self, peer: Member) -> None:
        own, before = self._peers.own, peer.health
        if own is None or self._is_new(own, peer):
            return
        probes, replies = plan_probes(own.row, peer.row), await self.visit(peer)
        if peer.health.failing != before.failing:
            return  # another loop has visited the peer in the meantime
        if replies and peer in self._peers and own in self._peers:
            after = evaluate(before.node, replies, time.time_ns())
            if after.failing != before.failing:
                level = logging.WARNING if after.failing else logging.INFO
                log.log(level, "node %s is %s: %s", after.node, after.state, after.detail or "all probes succeed")
                self._notify(after)
            elif after.failing and not replies.keys() >= {*probes}:  # those that prove a path may be unsent
                after = replace(after, state=before.state, detail=before.detail)
            self._peers.record(peer, after)
            self.visited.emit(peer, replies)
            if after.failing and not before.failing:
                self._failed.set()

    async def _send_probes(
        self, probes: Sequence[Probe], before: PeerHealth, gateways: Probe | None = None
    ) -> dict[Probe, float | None]:
        """Send probes concurrently. An unsent probe has a result only if it was already failing."""
        responses: dict[Probe, float | None] = {}

        async def ask(probe: Probe) -> None:
            await asyncio.sleep(0 if gateways or probe is probes[0] else HEAD_START_SECONDS)
            try:
                responses[probe] = await self._confirm_result(probe, gateways, was_failing=probe.name in before.failing)
            except _EndpointGone:
                pass
            except OSError as error:
                self._record_unsent(probe, error)
                if probe.name in before.failing:
                    responses[probe] = None

        await asyncio.gather(*map(ask, probes))
        return responses

    async def _probe_endpoints(
        self, gateways: Probe, responses: ProbeResults, probes: Sequence[Probe], before: PeerHealth
    ) -> ProbeResults:
        """Send the endpoint probes of one family, if its gateways and both endpoints answer."""
        probes = [probe for probe in probes if probe.family == gateways.family]
        if gateways in responses and responses[gateways] is None:
            return {}
        try:
            if not await self._sender.have_endpoints(gateways, after_loss=False):
                return {}
        except OSError as error:
            self._record_unsent(gateways, error)
            return {probe: None for probe in probes if probe.name in before.failing}
        return await self._send_probes(probes, before, gateways)

    async def _confirm_result(self, probe: Probe, gateways: Probe | None, *, was_failing: bool) -> float | None:
        """Repeat a probe until a result matches its previous state, and return the last result.

        Args:
            gateways: For an endpoint probe, the probe between the gateways of its family.

        Raises:
            _EndpointGone: This is checked after every loss, because an agent can restart between
                the first attempt and the last.
        """
        clock = asyncio.get_running_loop().time
        for _ in range(ATTEMPTS):
            started, seconds = clock(), await self._sender.send(probe)
            if seconds is None and gateways and not await self._sender.have_endpoints(gateways, after_loss=True):
                raise _EndpointGone
            self.counters.answered += seconds is not None
            self.counters.unanswered += seconds is None
            if (seconds is None) == was_failing:
                break
            if seconds is None:  # a route that is missing for a moment fails at once
                await asyncio.sleep(started + self._config.timeout_seconds - clock())
        return seconds

    def _record_unsent(self, probe: Probe, error: OSError) -> None:
        self.counters.unsent += 1
        if probe.name not in self._unsendable:
            self._unsendable.add(probe.name)
            log.warning("failed to send health probe %s from %s: %s", probe.name, probe.source, error)


def _node_port_client(config: Config) -> str:
    """Return the argument ``node_port_from`` of :func:`~.paths.plan_endpoint_probes`.

    With a tunnel, an uplink drops a NodePort's client that has a pod's address as forged. So the
    host is the client if pods' packets might not be masqueraded.
    """
    if not config.health.node_port:
        return ""
    is_masqueraded = config.masquerade and not config.masquerade_exclude
    return "pods" if is_masqueraded or not config.tunnels_pods else "node"
