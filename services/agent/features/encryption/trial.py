"""Sends probes along the path of the next encryption step, before that step moves any traffic.

A probe takes the new path, and its reply returns on the current one. Each node thus tests its own
direction to every other node. A probe without a reply is repeated on the current path. If it fails
there too, the step cannot make that path worse.
"""

import asyncio
import pathlib
import socket
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cilia.contracts.encryption import DEVICES, Plan, Step, TrialResult
from cilia.contracts.mesh import cluster_of
from cilia.contracts.tables import Node
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.features.encryption.sources import PeerSources
from services.agent.features.node_health import firewall_advice
from services.agent.features.node_health.packets import ECHO, Packet, Path, expects_endpoints, pod_network_probes
from services.agent.features.node_health.raw_sockets import find_silent

BATCH_SIZE: Final = 256
MAX_RETESTED: Final = 8
"""Nodes of a failed trial that must pass before all nodes are probed again."""
MAX_PORTS: Final = 8
"""Ports in use that are probed on one node."""
_TCP_LISTEN: Final = "0A"
WAIT_SECONDS: Final = 0.8
UNFINISHED: Final = TrialResult("its probes of the new path have not finished yet")


class _Target(NamedTuple):
    """A node's pod network, or a port at the node's address."""

    node: Node
    port: int = ECHO


@dataclass(frozen=True, slots=True, kw_only=True)
class Trial:
    """One test of the step ``following``, on a node that has applied ``plan``."""

    config: Config
    devices: NodeDevices
    plan: Plan
    following: Step
    own: Node
    has_failed: bool = False
    """The previous trial failed, so a silent node may only have lost its health endpoint."""
    closed: set[str] = field(default_factory=set)
    """The nodes that have failed earlier trials of this step. The trial updates the set."""

    async def find_problem(self, nodes: Iterable[Node]) -> str:
        """Return the traffic that the step would cut, with the rule to add; empty if there is none.

        Raises:
            OSError: This node cannot open a socket.
        """
        step, following = self.plan.step, self.following
        slot = step.sending_slot if following.sending_slot is None else following.sending_slot
        peers = [
            row for row in nodes if any(key.slot == slot for key in row.wireguard) and not self.plan.skips(row.name)
        ]
        moves_nodes = following.node_slot != step.node_slot
        ports = await asyncio.to_thread(read_ports_in_use) if moves_nodes else {}
        retested = [row for row in peers if row.name in self.closed][:MAX_RETESTED]
        for batch in (retested, *(peers[start : start + BATCH_SIZE] for start in range(0, len(peers), BATCH_SIZE))):
            if following.sending_slot != step.sending_slot and (problem := await self._try_pods(batch)):
                return problem
            if moves_nodes and (problem := await self._try_nodes(batch, ports)):
                return problem
            self.closed.difference_update(row.name for row in batch)
        return ""

    async def _try_pods(self, peers: Sequence[Node]) -> str:
        cut, unknown = await self._compare(map(_Target, peers), self._pod_probes)
        if self.following.sending_slot is None:
            if not cut:
                return ""
            advice = firewall_advice.advise_unencrypted(self._new_pod_path(cut[0].node).vxlan_port)
            return f"unencrypted probes do not reach the pod network of {_name_nodes(cut)}; firewalls must {advice}"
        untested = [each for each in unknown if self._must_reply(each.node)]
        self.closed.update(each.node.name for each in untested)
        if not (cut or untested):
            return ""
        text = (
            f"probes through {DEVICES[self.following.sending_slot]} do not reach the pod network of "
            f"{_name_nodes(cut or untested)}; the firewall must {firewall_advice.advise_encrypted(self.config.vxlan_port)}"
        )
        return text if cut else f"{text}; {firewall_advice.PROBE_ADVICE}"

    def _must_reply(self, peer: Node) -> bool:
        """Return True if a node that is silent on both paths keeps traffic out of the new device.

        Without a health endpoint, an input chain that drops all probes looks like a broken path.
        A rotation goes on if such a node is remote: it already accepts this node's encrypted
        traffic, and has completed a handshake on the new device.
        """
        if cluster_of(peer.name):
            return self.plan.step.sending_slot is None or peer.name in self.closed
        return self.has_failed or not expects_endpoints(self.config.health)

    async def _try_nodes(self, peers: Sequence[Node], ports: Mapping[str, set[int]]) -> str:
        targets = (
            _Target(row, port)
            for row in peers
            for port in (ECHO, self.config.health.port, *sorted(ports.get(row.ipv4, ()))[:MAX_PORTS])
            if not cluster_of(row.name) and port not in self.plan.exempt_ports
        )
        cut, _ = await self._compare(targets, self._node_probes)
        if not cut:
            return ""
        probe = "ICMP echo" if cut[0].port == ECHO else f"TCP to port {cut[0].port}"
        text = f"{probe} does not reach {_name_nodes([each for each in cut if each.port == cut[0].port])}"
        if (slot := self.following.node_slot) is None:
            return f"unencrypted {text}; firewalls must accept it on the uplinks, as they do on cilia_wg0 and cilia_wg1"
        return f"{text} through {DEVICES[slot]}; the firewall must {firewall_advice.NODE_TRAFFIC_ADVICE}"

    async def _compare(
        self, targets: Iterable[_Target], probes: Callable[[_Target, Step], Iterable[Packet]]
    ) -> tuple[list[_Target], list[_Target]]:
        """Return the targets that reply only on the current path, and those that never reply."""
        seconds, new = self.config.health.timeout_seconds, {each: probes(each, self.following) for each in targets}
        lost = await find_silent(new, seconds)
        silent = await find_silent({each: probes(each, self.plan.step) for each in lost}, seconds)
        self.closed.update(each.node.name for each in lost - silent)
        return [each for each in new if each in lost and each not in silent], [each for each in new if each in silent]

    def _pod_probes(self, target: _Target, step: Step) -> Iterable[Packet]:
        path = self._new_pod_path(target.node) if step == self.following else Path()
        return pod_network_probes(self.config.health, self.own, target.node, path)

    def _new_pod_path(self, peer: Node) -> Path:
        slot = self.following.sending_slot
        if slot is None and not firewall_advice.uses_tunnel(self.config, self.devices, peer):
            return Path(peer.ipv4)
        return Path(peer.ipv4, _device_of(slot), self.config.vxlan_port, self.own.ipv4)

    def _node_probes(self, target: _Target, step: Step) -> Iterable[Packet]:
        return [Packet(self.own.ipv4, target.node.ipv4, target.port, Path(device=_device_of(step.node_slot)))]


def read_ports_in_use() -> dict[str, set[int]]:
    """Return the TCP ports to which the host has open or recent connections, by IPv4 address."""
    listening, ports = set[str](), defaultdict[str, set[int]](set)
    for line in pathlib.Path("/proc/thread-self/net/tcp").read_text().splitlines()[1:]:  # listeners come first
        _, _, own_port, address, port, state, *_ = line.replace(":", " ").split()
        if state == _TCP_LISTEN:
            listening.add(own_port)
        elif own_port not in listening:
            ports[socket.inet_ntoa(int(address, 16).to_bytes(4, sys.byteorder))].add(int(port, 16))
    return ports


def _device_of(slot: int | None) -> str:
    return "" if slot is None else DEVICES[slot]


def _name_nodes(targets: Sequence[_Target]) -> str:
    return min(each.node.name for each in targets) + (" and other nodes" if len(targets) > 1 else "")


# Runs trials of encryption steps in the background, because a trial can outlast ipam's request.


class TrialRunner:
    """Runs one trial at a time, and only while ipam asks for it."""

    def __init__(self, config: Config, kernel: Kernel, sources: PeerSources) -> None:
        self._config, self._kernel, self._sources = config, kernel, sources
        self._due, self._finished = Wakeup(), Broadcast()
        self._requested = Plan(), Step()
        self._result = UNFINISHED
        self._closed: set[str] = set()
        self._is_running = False

    async def request(self, plan: Plan, following: Step) -> TrialResult:
        """Return the latest result, and repeat a failed trial. A success is returned only once."""
        if (plan, following) != self._requested:
            self._requested, self._result, self._closed = (plan, following), UNFINISHED, set()
        if self._result.problem and not self._is_running:
            self._due.set()
        await finishes_within(WAIT_SECONDS, self._finished.wait_until(lambda: not self._result.problem))
        result = self._result if (plan, following) == self._requested else UNFINISHED
        if not result.problem:
            self._result = UNFINISHED
        return result

    async def run(self) -> None:
        """Run the requested trials until cancelled."""
        while True:
            await self._due.wait()
            requested, self._is_running = self._requested, True
            result = await self._try(*requested)
            self._is_running = False
            if requested == self._requested:
                self._result = result
                self._finished.notify()

    async def _try(self, plan: Plan, following: Step) -> TrialResult:
        own, members = self._sources.own_row, self._sources.members()
        if own is None or members is None:
            return TrialResult("its agent has not received the list of nodes yet")
        trial = Trial(
            config=self._config,
            devices=self._kernel.devices,
            plan=plan,
            following=following,
            own=own,
            has_failed=self._result.is_blocked,
            closed=self._closed,
        )
        try:
            problem = await trial.find_problem(members.nodes)
        except OSError as error:
            problem = f"its agent failed to send probes: {error}"
        return TrialResult(problem, is_blocked=bool(problem))
