"""Times pod creation, policy changes and restarts by packets, never by an agent's own report."""

import asyncio
import random
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final, NamedTuple

from bench.report import Figure
from bench.traffic import PORT
from bench.versus.manifests import group_policy
from bench.versus.rows import Comparison, row
from bench.versus.scene import Scene
from bench.versus.side import FAR, NEAR, NotComparable, Side
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import delete_namespace
from cilia.runtime.net.netns import inside
from cilia.runtime.net.readiness import readable
from laboratory.wait import block_until

POD_ROUNDS: Final = 20
POLICY_ROUNDS: Final = 40
RESTART_ROUNDS: Final = 2
SETTLE_SECONDS: Final = 0.1
"""Pause before a measurement, in which either side finishes its background work."""
TIMEOUT_SECONDS: Final = 180.0


class Probe(NamedTuple):
    """Sends datagrams from one pod to a port of other pods."""

    side: Side
    sender: socket.socket
    receivers: dict[socket.socket, tuple[str, int]]

    def check_denied(self) -> None:
        """Raise NotComparable if a datagram reaches any of the pods."""
        for destination in self.receivers.values():
            self.sender.sendto(b"?", destination)
        # The random length keeps the next change out of step with the agents' timers.
        arrived = readable(self.receivers, SETTLE_SECONDS * random.uniform(1, 1.5))
        if arrived:
            raise NotComparable(self.side, f"a datagram reached {self.receivers[arrived[0]]}, which policy denies")

    def wait_until_allowed(self, interval_seconds: float = 0.001) -> float:
        """Send until every pod has received a datagram, and return ``time.perf_counter()``."""
        deadline = time.perf_counter() + TIMEOUT_SECONDS
        for receiver, destination in self.receivers.items():
            self.sender.sendto(b"?", destination)
            while not readable([receiver], interval_seconds):
                if time.perf_counter() > deadline:
                    raise NotComparable(self.side, f"no datagram reached {destination}, which policy allows")
                self.sender.sendto(b"?", destination)
        return time.perf_counter()


@contextmanager
def _open_probe(side: Side, client: Machine, servers: Sequence[Machine], port: int) -> Iterator[Probe]:
    with client.open_socket(socket.SOCK_DGRAM) as sender, ExitStack() as stack:
        receivers = {stack.enter_context(each.listen(port, socket.SOCK_DGRAM)): (each.ipv4, port) for each in servers}
        yield Probe(side, sender, receivers)


def measure_pods(comparison: Comparison) -> Iterator[Figure]:
    """Yield the times to create and to delete a pod."""
    samples = comparison.alternate("pods", _create_and_delete, POD_ROUNDS)
    for at, name in enumerate(("pod.create", "pod.delete")):
        yield from row(name, "ms", {side: [pair[at] * 1e3 for pair in pairs] for side, pairs in samples.items()})


def _create_and_delete(scene: Scene) -> tuple[float, float]:
    """Return the seconds until a new pod reaches the other node, and until its device is gone."""
    pod, (server, _) = scene.create_pod(f"new{next(scene.ports)}"), scene.routes["remote"]
    with _open_probe(scene.side, pod, [server], PORT) as probe:
        time.sleep(SETTLE_SECONDS)
        started = time.perf_counter()
        scene.connect(NEAR, pod)
        created = probe.wait_until_allowed() - started
    with _open_probe(scene.side, pod, [scene.prober], PORT) as probe:
        probe.check_denied()
    started = time.perf_counter()
    scene.call_plugin("DEL", NEAR, pod)
    with inside(netns_path(pod.network)):
        block_until(lambda: all(name != "eth0" for _, name in socket.if_nameindex()), poll_seconds=0.001)
    deleted = time.perf_counter() - started
    delete_namespace(pod.network)
    return created, deleted


def measure_policy(comparison: Comparison) -> Iterator[Figure]:
    """Yield the time from submitting a policy until all its pods receive the allowed traffic."""
    for group in comparison.scenes[0].groups:
        name = f"policy.{group}"
        yield from row(name, "ms", comparison.alternate(name, partial(_change_policy, group), POLICY_ROUNDS))


def _change_policy(group: str, scene: Scene) -> float:
    side, port = scene.side, next(scene.ports)

    async def change(probe: Probe) -> float:
        async with side.policy_writer() as write:
            await asyncio.to_thread(probe.check_denied)
            arrival = asyncio.get_running_loop().run_in_executor(None, probe.wait_until_allowed)
            started = time.perf_counter()
            await write(group_policy(group, port))
            return (await arrival - started) * 1e3

    with _open_probe(side, scene.prober, scene.groups[group], port) as probe, inside(netns_path(side.layout.hub)):
        return asyncio.run(change(probe))


def measure_restart(comparison: Comparison) -> Iterator[Figure]:
    """Yield the time from an agent's start until it enforces a change that it had missed."""
    yield from row("restart", "s", comparison.alternate("restart", _restart, RESTART_ROUNDS))


def _restart(scene: Scene) -> float:
    side, port = scene.side, next(scene.ports)
    side.stop_agent(FAR)
    scene.apply(group_policy("many", port))
    with _open_probe(side, scene.prober, scene.groups["many"], port) as probe:
        probe.check_denied()
        started = time.perf_counter()
        side.start_agent(FAR)
        seconds = probe.wait_until_allowed(0.01) - started
    side.wait_until_ready()
    scene.check()
    side.wait_until_ready()  # Cilium reloads its programs once more, shortly after it is ready
    return seconds
