"""Measures the control plane of HTTP rules: time to enforce, updates to Envoy, extra processes."""

import asyncio
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import msgspec

from bench.http.scene import ALLOWED, WITH_FLOWS, WITHOUT_RULES, Scene, node_processes, policy
from bench.policy_nodes import PAUSE_SECONDS
from bench.report import Figure, summarize
from cilia.bus import Bus, BusConfig, connect_bus
from cilia.cli.localcluster.layout import netns_path
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.model.http.files import CONTROL_SOCKET, ProxyStatus, proxy_directory
from cilia.runtime.net.netns import enter
from laboratory.policies import Policies
from laboratory.rounds import ratios

CHANGES: Final = 60
PEERS: Final = 1000


def measure_changes(scene: Scene) -> Iterator[Figure]:
    """Yield the time of ``policy apply --wait``, without the start of the command line."""
    with ThreadPoolExecutor(1) as thread:  # it enters the namespace of NATS
        rules, ports = thread.submit(lambda: asyncio.run(_change_in_turns(scene))).result()
    yield summarize("http.change.rule.ms", "ms", rules)
    yield summarize("http.change.port.ms", "ms", ports)
    yield summarize("http.change.ratio", "ratio", ratios(rules, ports))


def measure_peers(scene: Scene) -> Iterator[Figure]:
    """Count the messages to Envoy while allowed pods, each with a new identity, come and go."""

    def come_and_go(number: int) -> None:
        pod = scene.cluster.pod(WITHOUT_RULES, "bench", f"peer{number}", {"app": "client", "number": str(number)})
        pod.delete()

    before = _messages(scene)
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(come_and_go, range(PEERS)))
    Policies(scene.cluster).apply(policy("nobody"))  # Its acknowledgement follows all earlier work.
    yield summarize(f"http.peers_{PEERS}.messages", "messages", [_messages(scene) - before])


def measure_processes(scene: Scene) -> Iterator[Figure]:
    """Count the new processes of the node whose pods have no HTTP rule."""
    further = node_processes(scene.cluster, WITHOUT_RULES) - scene.first_processes
    yield summarize("http.without_rules.processes", "processes", [len(further)])


async def _change_in_turns(scene: Scene) -> tuple[list[float], list[float]]:
    cluster = scene.cluster
    enter(netns_path(cluster.layout.hub))
    rules, ports = [], []
    async with connect_bus(BusConfig(urls=(cluster.state.nats,)), cluster=cluster.layout.name, name="bench") as bus:
        for number in range(CHANGES):
            ports.append(await _change(bus, policy(WITHOUT_RULES, port=1000 + number)))
            rules.append(await _change(bus, policy(WITH_FLOWS, path=f"{ALLOWED}|/{number}")))
            if scene.status(WITH_FLOWS, f"/{number}") != 200:
                raise RuntimeError("a rule was acknowledged, but is not enforced")
    return rules, ports


async def _change(bus: Bus, text: str) -> float:
    await asyncio.sleep(PAUSE_SECONDS)
    started = time.perf_counter()
    changed = await bus.request(bus.subjects.request("policy", "apply"), ApplyPolicies(text), PoliciesChanged)
    wait = WaitRealised(changed.revision, 5.0)
    answer = await bus.request(bus.subjects.request("policy", "wait"), wait, Realised, timeout=10.0)
    if not answer.complete:
        raise RuntimeError(f"a change was not realised: {answer}")
    return (time.perf_counter() - started) * 1e3


def _messages(scene: Scene) -> int:
    with socket.socket(socket.AF_UNIX) as control, control.makefile("rb") as answer:
        control.settimeout(10)
        control.connect(str(proxy_directory(scene.cluster.layout.node_state(WITH_FLOWS)) / CONTROL_SOCKET))
        return msgspec.json.decode(answer.read(), type=ProxyStatus).updates
