"""Compares Cilia's encrypted pod traffic with plain VXLAN over the same WireGuard implementation.

Rates are per wall-clock second, not per CPU second, because WireGuard encrypts in its own threads.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench.plain import CLIENT, SERVER, PlainNode, ip, plain_nodes, way
from bench.report import Figure, summarize
from bench.traffic import PORT, Generator, TrafficPath, compiled_generator
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.contracts.encryption import DEFAULT_PORT, DEVICES
from cilia.runtime.net.netns import inside
from laboratory.datapath.wireguard import count_packets, make_driver
from laboratory.policies import Policies
from laboratory.rounds import Rounds, ratios
from services.agent.features.wireguard.driver import Peer
from services.agent.features.wireguard.host import delete_link

SECONDS: Final = 0.3
DEVICE: Final = DEVICES[0]
DEVICE_MTU_BYTES, POD_MTU_BYTES = 1440, 1390
POLICY: Final = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: {app}, namespace: bench}}
spec:
  endpointSelector: {{matchLabels: {{app: {app}}}}}
  ingress:
  - fromEndpoints: [{{matchLabels: {{app: client}}}}]
    toPorts: [{{ports: [{{port: "{port}", protocol: TCP}}]}}]
    {authentication}
"""
COMPARISONS: Final = (
    ("stream", "stream", "cilia", "plain"),
    ("rr", "rr", "cilia", "plain"),
    ("authentication", "crr", "required", "cilia"),
)
"""Name of a ratio, kind of traffic, numerator and denominator."""


def measure_traffic(program: str, turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Yield the rates and their ratios. ``program`` is wireguard-go, or empty for the kernel."""
    with compiled_generator() as generator, ExitStack() as stack:
        paths = _start_cluster(stack) | {"plain": _build_plain(stack, program)}
        for name, mode, *sides in COMPARISONS:
            runs: dict[str, Callable[[], float]] = {
                side: partial(_measure_rate, generator, mode, *paths[side]) for side in sides
            }
            samples = turns.take(name, runs, rounds)
            suffix, unit, scale = ("gbit_s", "Gbit/s", 8e-9) if mode == "stream" else ("per_s", "/s", 1)
            for side, rates in samples.items():
                yield summarize(f"encryption.{mode}.{side}.{suffix}", unit, [rate * scale for rate in rates])
            yield summarize(f"encryption.{name}.ratio", "ratio", ratios(*samples.values()))


def _measure_rate(generator: Generator, mode: str, path: TrafficPath, node: str) -> float:
    """Run traffic, and check that the WireGuard device of the server's node received it."""
    before = _count_received(node)
    sample = generator.run(mode, path, SECONDS, shares_cpu=True)
    packets = sample.count // POD_MTU_BYTES if mode == "stream" else sample.count
    if (received := _count_received(node) - before) < packets:
        raise RuntimeError(f"{DEVICE} in {node} received only {received} of {packets} packets")
    return sample.count / sample.seconds


def _count_received(node: str) -> int:
    with inside(netns_path(node)):
        return count_packets(DEVICE)[0]


def _start_cluster(stack: ExitStack) -> dict[str, tuple[TrafficPath, str]]:
    """Return the paths to two servers whose policies differ only in authentication."""
    settings = {"maps-conntrack": str(1 << 19)}
    cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=2, encrypt=True, agent_settings=settings)
    stack.callback(cluster.down)
    client, paths = cluster.pod("node1", "bench", "client", {"app": "client"}), {}
    for app, authentication in (("cilia", ""), ("required", "authentication: {mode: required}")):
        server = cluster.pod("node2", "bench", app, {"app": app})
        Policies(cluster).apply(POLICY.format(app=app, port=PORT, authentication=authentication))
        path = TrafficPath(netns_path(client.network), netns_path(server.network), server.ipv4)
        paths[app] = path, cluster.layout.namespace("node2")
    return paths


def _build_plain(stack: ExitStack, program: str) -> tuple[TrafficPath, str]:
    """Build the same links with the same MTUs, without BPF programs or routing rules."""
    layout, scratch = Layout(f"bench-{os.getpid()}-plain"), Path(stack.enter_context(TemporaryDirectory()))
    records = dict(zip((CLIENT, SERVER), stack.enter_context(plain_nodes(layout)), strict=True))
    nodes = {number: PlainNode(layout, record.name, POD_MTU_BYTES) for number, record in records.items()}
    drivers, keys = {number: make_driver(program, scratch / str(number)) for number in nodes}, {}
    for number, driver in drivers.items():
        stack.callback(_delete_device, nodes[number])
        with inside(netns_path(nodes[number].namespace)):
            driver.create(DEVICE)
            driver.generate_key(DEVICE)
            driver.set_port(DEVICE, DEFAULT_PORT)
            state = driver.read(DEVICE)
        assert state
        keys[number] = state.public_key
    for number, other in ((CLIENT, SERVER), (SERVER, CLIENT)):
        node, local, remote = nodes[number], f"10.8.0.{number}", f"10.8.0.{other}"
        peer = Peer(records[other].ipv4, DEFAULT_PORT, frozenset({remote}))
        with inside(netns_path(node.namespace)):
            drivers[number].write_peers(DEVICE, {keys[other]: peer})
        ip(node.namespace, f"address add {local}/24 dev {DEVICE}", f"link set {DEVICE} mtu {DEVICE_MTU_BYTES} up")
    for number, other in ((CLIENT, SERVER), (SERVER, CLIENT)):  # a VXLAN device sends at once
        nodes[number].add_pod(number)
        nodes[number].add_vxlan(number, f"10.8.0.{number}", other, f"10.8.0.{other}")
    return way(nodes[CLIENT], nodes[SERVER]), nodes[SERVER].namespace


def _delete_device(node: PlainNode) -> None:
    with inside(netns_path(node.namespace)):
        delete_link(DEVICE)
