"""Measures requests, connections, streams, and lookups under a DNS rule."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench.report import Figure
from bench.traffic import Generator, TrafficPath, compiled_generator
from bench.versus.manifests import DOMAIN
from bench.versus.rows import Comparison, row
from bench.versus.scene import Scene
from bench.versus.side import NEAR, NotComparable
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from laboratory.dns.servers import dnsmasq, inside
from laboratory.runtimes.cgroups import joined

SECONDS: Final = 0.15
ROUNDS: Final = 16
LOOKUP_ROUNDS: Final = 6
NAMES: Final = 100
UNITS: Final = {"rr": "1/s", "stream": "Gbit/s", "crr": "1/s"}


def measure_traffic(comparison: Comparison) -> Iterator[Figure]:
    """Yield a row for each kind of traffic on each route."""
    with compiled_generator() as generator:
        for mode, unit in UNITS.items():
            for route in comparison.scenes[0].routes:
                name, measure = f"{route}.{mode}", partial(_run_traffic, generator, mode, route)
                yield from row(name, unit, comparison.alternate(name, measure, ROUNDS))


def _run_traffic(generator: Generator, mode: str, route: str, scene: Scene) -> float:
    server, address = scene.routes[route]
    path = TrafficPath(netns_path(scene.client.network), netns_path(server.network), address)
    with joined(scene.side.cgroups[NEAR]):
        sample = generator.run(mode, path, SECONDS, shares_cpu=True)
    if sample.cpu_seconds < sample.seconds / 10:  # a rate per CPU time would hide lost packets
        raise NotComparable(scene.side, f"the traffic of {route}.{mode} stalled: {sample}")
    return sample.per_second * (8e-9 if mode == "stream" else 1)


def measure_lookups(comparison: Comparison) -> Iterator[Figure]:
    """Yield the rate of answered lookups, after checking that the DNS rule denies other names."""
    with TemporaryDirectory() as directory, ExitStack() as stack:
        hosts, allowed, denied, log = (Path(directory, name) for name in ("hosts", "allowed", "denied", "log"))
        names = [f"host{number}.{DOMAIN}" for number in range(NAMES)]
        hosts.write_text("".join(f"198.18.0.{at} {name}\n" for at, name in enumerate([*names, "denied.test"], 1)))
        allowed.write_text("".join(f"{name} A\n" for name in names))
        denied.write_text("denied.test A\n")
        for scene in comparison.scenes:
            stack.enter_context(dnsmasq(scene.dns, log, f"--addn-hosts={hosts}", "--local-ttl=300"))
            for pod, queries, wanted in (
                (scene.prober, denied, 1),
                (scene.resolver, denied, 0),
                (scene.resolver, allowed, NAMES),  # also learns the addresses before the measurement
            ):
                if (answers := _run_dnsperf(scene, pod, queries, "-n", "1")[0]) != wanted:
                    problem = f"{pod.name} resolved {answers} {queries.name} names instead of {wanted}"
                    raise NotComparable(scene.side, problem)

        def measure(scene: Scene) -> float:
            answers, seconds = _run_dnsperf(scene, scene.resolver, allowed, "-l", "1")
            return answers / seconds

        yield from row("dns", "1/s", comparison.alternate("lookups", measure, LOOKUP_ROUNDS))


def _run_dnsperf(scene: Scene, pod: Machine, queries: Path, *options: str) -> tuple[int, float]:
    """Return the number of successful lookups, and the seconds that they took."""
    with joined(scene.side.cgroups[NEAR]):
        command = inside(pod, "dnsperf", "-s", scene.dns.ipv4, "-d", str(queries), *options)
        output = subprocess.check_output(command, text=True)
    answers = sum(map(int, re.findall(r"NOERROR (\d+)", output)))
    return answers, float(re.findall(r"Run time \(s\):\s+([\d.]+)", output)[0])
