"""Keeps a new agent's pod unready until the paths that worked under the previous agent work again.

Kubernetes replaces the next agent only when this one is ready, so a release or a setting that
breaks forwarding stops at its first node. Each agent that has passed saves which probes get
replies, and the next agent compares its own results with that *baseline*.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from cilia.bus import Bus
from cilia.contracts.agent import AGENT_ADDRESSES_WAIT, AwaitAddresses
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity, NodeName
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.files.disk import read_or_set_aside, replace_file
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.features.node_health.paths import POD_TO_POD, ProbeResults
from services.agent.features.node_health.peers import Member
from services.agent.features.node_health.subsystem import HealthSubsystem

log = logging.getLogger(__name__)

BASELINE_FILE: Final = "probes.json"
RETRY_SECONDS: Final = 2.0
QUIET_ATTEMPTS: Final = 2
"""Failures that are not warned about, because the node's routes may still be being written."""
ESSENTIAL_PROBES: Final = frozenset({"pods/tcp/ipv4", f"{POD_TO_POD}/tcp/ipv4"})
"""The probes that are expected to work if the previous agent saved no baseline."""
Baseline = dict[str, frozenset[str]]
"""Node -> names of the probes that it replied to."""
ROUTING_KEY: Final = "/routing"
"""Key of a baseline under which its routing mode is stored. No node has this name."""


def find_broken_probes(baseline: Baseline | None, results: Mapping[NodeName, ProbeResults]) -> list[str]:
    """Return the probes that worked with one of the live nodes, and work with none of them now."""
    lost, answered = set[str](), set[str]()
    for node, replies in results.items():
        expected = ESSENTIAL_PROBES if baseline is None else baseline.get(node, frozenset())
        lost |= expected.intersection(probe.name for probe in replies)
        answered |= _answered(replies)
    return sorted(lost - answered)


def _answered(replies: ProbeResults) -> set[str]:
    return {probe.name for probe, seconds in replies.items() if seconds is not None}


async def is_agent_running(bus: Bus, node: NodeName) -> bool:
    """Return True if a node's agent responds to an empty request."""
    try:
        await bus.call_node(node, AGENT_ADDRESSES_WAIT, AwaitAddresses((), Identity(Reserved.HOST)), timeout=2)
    except Unavailable:
        return False
    except Refused:
        return True
    return True


class RolloutSubsystem(Subsystem):
    """Probes a few nodes until the new data plane has passed, and then keeps the baseline current.

    Args:
        others: Subsystems that must have no error, so that the probes test the final state.
        is_running: Distinguishes a node that no probe reaches from a dead node.
        is_first_run: The node is new, so nothing has worked before.
    """

    def __init__(
        self,
        config: Config,
        health: HealthSubsystem,
        *,
        others: Collection[Subsystem],
        is_running: Callable[[NodeName], Awaitable[bool]],
        is_first_run: bool,
    ) -> None:
        self._config, self._health, self._others, self._is_running = config.health, health, others, is_running
        self._file = Path(config.state_directory, BASELINE_FILE)
        self._baseline = read_or_set_aside(self._file, msgspec.json.Decoder(Baseline).decode)
        self._changed = Wakeup()
        self._failures = 0
        must_pass = config.health.stop_rollout and config.health.period_seconds and not is_first_run
        self._problem = "the health probes have not run yet" if must_pass else ""
        health.prober.visited.subscribe(self._record)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that probes and saves."""
        return {"rollout": self._run}

    def why_unproven(self) -> str:
        """Return why the probes have not passed, or an empty string."""
        return self._problem

    def warnings(self) -> Iterable[str]:
        """Yield why a rolling update stops at this node."""
        if self._problem and self._failures > QUIET_ATTEMPTS:
            yield f"a rolling update of the agents stops at this node: {self._problem}"

    async def _run(self) -> None:
        while self._problem:
            was_healthy = self._is_healthy()
            await asyncio.sleep(RETRY_SECONDS if was_healthy else RETRY_SECONDS / 4)
            if was_healthy:
                await self._attempt()
        while True:
            try:
                await self._save()
            except OSError as error:
                log.warning("failed to write %s, so the next agent uses older probe results: %s", self._file, error)
            await self._changed.wait()

    async def _save(self) -> None:
        await asyncio.to_thread(replace_file, self._file, msgspec.json.encode(self._baseline or {}))

    def _is_healthy(self) -> bool:
        return self._health.peers.own is not None and not any(any(each.errors()) for each in self._others)

    async def _attempt(self) -> None:
        peers = self._health.peers.choose_comparable(self._baseline or ())
        problem = self._check_endpoint()
        visits = dict(zip(peers, await asyncio.gather(*map(self._visit, peers)), strict=True))
        if not self._is_healthy():  # without NATS, live nodes look dead
            return
        results = {peer.row.name: replies for peer, replies in visits.items() if replies}
        if broken := find_broken_probes(self._comparable_baseline(), results):
            problem = (
                f"the health probes {', '.join(broken)} get no reply from {', '.join(sorted(results))}; "
                "roll back, repair the path, or set the agent's health.stop_rollout to false"
            )
        self._problem, self._failures = problem, self._failures + bool(problem)
        if problem and self._failures == QUIET_ATTEMPTS + 1:
            log.warning("the agent's pod stays unready: %s", problem)
        for peer, replies in visits.items():
            self._record(peer, replies)

    def _routing(self) -> frozenset[str]:
        own = self._health.peers.own
        return frozenset([own.row.routing] if own else [])

    def _comparable_baseline(self) -> Baseline | None:
        """Return None after a change of the routing mode.

        The previous agent could not reach the nodes that already had the new mode, so its results
        would excuse every failure.
        """
        routing = self._routing()
        return self._baseline if (self._baseline or {}).get(ROUTING_KEY, routing) == routing else None

    def _check_endpoint(self) -> str:
        """Return why the health endpoint cannot send, unless it did not work before either."""
        endpoint = self._health.endpoint
        if endpoint.addresses or not self._config.endpoint:
            return ""
        if not endpoint.error:
            return "the health endpoint is not set up yet"
        has_worked = any(name.startswith(POD_TO_POD) for names in (self._baseline or {}).values() for name in names)
        return endpoint.error if has_worked else ""

    async def _visit(self, peer: Member) -> ProbeResults:
        """Return a node's probe results; none if the node is dead."""
        replies = await self._health.prober.visit(peer)
        return replies if _answered(replies) or await self._is_running(peer.row.name) else {}

    def _record(self, peer: Member, replies: ProbeResults) -> None:
        """Update the baseline. A failing agent leaves it alone, so that a restart does not pass."""
        if self._problem:
            return
        regular, name = self._health.peers.regular_names(), peer.row.name
        baseline = {node: names for node, names in (self._baseline or {}).items() if node in regular}
        baseline[ROUTING_KEY] = self._routing()
        if name in regular:
            baseline[name] = baseline.get(name, frozenset()) - {probe.name for probe in replies} | _answered(replies)
        if baseline != self._baseline:
            self._baseline = baseline
            self._changed.set()
