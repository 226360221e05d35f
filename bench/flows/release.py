"""Compares the flows that reach a gRPC client with release 5ba70a14, in alternating rounds.

Each tree runs a cluster of one node, with TLS and without rate limits for events. Pods send 40,000
denied packets per second.

- ``drops``: one pod sends to 100 addresses, and the client requests all flows and fields.
- ``varied``: 16 pods send from 16 ports each, to 8 ports of each other and of 300 addresses. The
  client has the filters and the field mask of ``hubble observe -n bench --verdict DROPPED``.

``per_s`` cannot exceed the offered rate, which also limits its ratio. ``per_cpu_s`` counts
delivered flows per CPU second of agent, NATS and relay together, and has no such limit. A
``former_ratio`` above 1 is better than the release.
"""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from bench.flows.pipeline import AGENT, OFFERED_PER_SECOND, PEERS, POLICY
from bench.flows.subscriber import subscribed_in_bulk
from bench.report import Figure, summarize
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.procfs import cpu_seconds
from cilia.contracts.flow_events import ObserveFlows
from cilia.flows.hubble.masks import CLIENT_DEFAULT
from cilia.kernel.reach.sockets import open_socket
from laboratory.programs.former_tree import ROOT, cli_module, former_tree
from laboratory.rounds import Rounds, ratios
from laboratory.wait import NotInTime, block_until

RELEASE: Final = "5ba70a14"
PROCESSES: Final = {"agent": AGENT, "bus": "nats", "relay": "service/hubble-1"}
REQUESTS: Final[Mapping[str, Mapping[str, Any]]] = {
    "drops": {},
    "varied": {
        "whitelist": [{side: ["bench/"], "verdict": ["DROPPED"]} for side in ("source_pod", "destination_pod")],
        "field_mask": {"paths": sorted(CLIENT_DEFAULT)},
    },
}
START: Final = """
import json, sys
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies

settings = {"event-limit": "0", "event-share": "1"}
cluster = LocalCluster.up(sys.argv[1], nodes=1, secure=True, hubble={}, agent_settings=settings)
labels = {"tier": "front", "team": "bench"}
pods = [cluster.pod("node1", "bench", f"app{n % 4}-{n}", {"app": f"app{n % 4}", **labels}) for n in range(16)]
Policies(cluster).apply(sys.argv[2])
print(json.dumps({pod.ipv4: pod.network for pod in pods}))
"""
"""Runs in either tree, and prints the network namespace of each pod by its address."""

Packets = Sequence[tuple[socket.socket, tuple[str, int]]]


class _Subject(NamedTuple):
    cluster: LocalCluster
    traffic: Mapping[str, Packets]


def measure(quick: bool) -> Iterator[Figure]:
    """Yield the figures."""
    with former_tree(RELEASE) as tree, _running(tree, "former") as former, _running(ROOT, "today") as today:
        for load in REQUESTS:
            time.sleep(ObserveFlows().seconds)  # until the agents end the streams of earlier requests
            stream = partial(_stream, load=load, seconds=2 if quick else 4)
            turns = {"today": partial(stream, today), "former": partial(stream, former)}
            samples = Rounds().take(load, turns, 1 if quick else 3)
            for name, unit in samples["today"][0]:
                ours, theirs = ([each[name, unit] for each in samples[side]] for side in turns)
                yield summarize(f"flows.release.{load}.{name}", unit, ours)
                yield summarize(f"flows.release.{load}.former.{name}", unit, theirs)
                if unit == "flows/s" and all(theirs):
                    yield summarize(f"flows.release.{load}.{name}.former_ratio", "ratio", ratios(ours, theirs))


@contextmanager
def _running(tree: Path, role: str) -> Iterator[_Subject]:
    name = f"flows{os.getpid()}-{role}"
    run = partial(subprocess.run, cwd=tree, env=os.environ | {"PYTHONPATH": str(tree)}, stdout=subprocess.PIPE)
    with ExitStack() as stack:
        stack.callback(run, (sys.executable, "-m", cli_module(tree), "cluster", "down", "--name", name))
        pods = json.loads(run((sys.executable, "-c", START, name, POLICY), check=True).stdout)
        senders = [
            (stack.enter_context(open_socket(netns_path(network), socket.SOCK_DGRAM)), address)
            for address, network in pods.items()
            for _ in range(16)
        ]
        yield _Subject(LocalCluster.open(name), _traffic(senders, [*pods]))


def _traffic(senders: Sequence[tuple[socket.socket, str]], pods: Sequence[str]) -> dict[str, Packets]:
    """Return the packets of each load. In ``varied``, a fifth of them go to external addresses."""
    world, random = [f"198.18.{number >> 8}.{number & 255}" for number in range(300)], Random(1)
    varied = []
    for sender, own in random.choices(senders, k=OFFERED_PER_SECOND):
        if (peer := random.choice(world if random.random() < 0.2 else pods)) != own:
            varied.append((sender, (peer, random.randrange(8000, 8008))))
    return {"drops": [(senders[0][0], (address, 443)) for address in world[:PEERS]], "varied": varied}


def _stream(subject: _Subject, *, load: str, seconds: float) -> dict[tuple[str, str], float]:
    pids = {name: subject.cluster.process(process).pid for name, process in PROCESSES.items()}
    packets = cycle(subject.traffic[load])
    with subscribed_in_bulk(subject.cluster, REQUESTS[load]) as heard:
        before, began, sent, marks = {name: cpu_seconds(pid) for name, pid in pids.items()}, time.monotonic(), 0, []
        for until in (1, 1 + seconds):  # the first second is a warm-up
            while (elapsed := time.monotonic() - began) < until:
                for sender, place in islice(packets, 1000):
                    sender.sendto(b"", place)
                sent += 1000
                time.sleep(max(0, began + sent / OFFERED_PER_SECOND - time.monotonic()))
            marks.append((heard.flows, elapsed))
        with suppress(NotInTime):
            block_until(lambda: heard.flows + heard.lost >= sent, seconds=20)
    costs = {name: (cpu_seconds(pid) - before[name]) / heard.flows for name, pid in pids.items()}
    return {
        ("per_s", "flows/s"): (marks[1][0] - marks[0][0]) / (marks[1][1] - marks[0][1]),
        ("per_cpu_s", "flows/s"): 1 / sum(costs.values()),
        ("offered.per_s", "packets/s"): sent / elapsed,
        ("lost.percent", "%"): 100 * max(0, sent - heard.flows) / sent,
        **{(f"{name}.us", "us"): cost * 1e6 for name, cost in costs.items()},
    }
