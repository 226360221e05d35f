"""Measures the request rate of the three proxies, and their CPU time for a request."""

import re
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from typing import Final, NamedTuple

from bench.gateway.objects import ADDRESSES
from bench.gateway.scene import FIRST_ROUTE, NODE, Scene
from bench.report import Figure, summarize
from cilia.cli.localcluster.procfs import cpu_seconds
from laboratory.dns.servers import inside
from laboratory.rounds import ratios

ROUNDS: Final = 9
QUICK_ROUNDS: Final = 2
ROUND_SECONDS: Final = 4
SETTLE_SECONDS: Final = 0.5
"""Time for the access log to be read, so that its cost does not fall on the next proxy."""
CONNECTIONS: Final = 32


class Sample(NamedTuple):
    """A rate, and the CPU time of a request in the proxy and in the readers of its access log."""

    per_second: float
    proxy_us: float
    readers_us: float


def measure_requests(scene: Scene) -> Iterator[Figure]:
    """Yield the rates, the CPU times and their ratios. A ratio above 1 favours Cilia."""
    subjects = {name: partial(_load, scene, name) for name in scene.proxies}
    samples = scene.rounds.take("requests", subjects, QUICK_ROUNDS if scene.is_quick else ROUNDS)
    rates = {name: [each.per_second for each in taken] for name, taken in samples.items()}
    costs = {name: [each.proxy_us + each.readers_us for each in taken] for name, taken in samples.items()}
    for name in samples:
        yield summarize(f"gateway.{name}.per_s", "1/s", rates[name])
        yield summarize(f"gateway.{name}.cpu.us", "us", costs[name])
    yield summarize("gateway.cilia.log_readers.cpu.us", "us", [each.readers_us for each in samples["cilia"]])
    for figure, peer in (("envoy", "by_hand"), ("traefik", "traefik")):
        yield summarize(f"gateway.{figure}.ratio", "ratio", ratios(rates["cilia"], rates[peer]))
        yield summarize(f"gateway.{figure}.per_cpu.ratio", "ratio", ratios(costs[peer], costs["cilia"]))


def _load(scene: Scene, proxy: str) -> Sample:
    pids = [scene.proxies[proxy]]
    if proxy == "cilia":
        pids += [
            scene.replica.supervisor,
            *(scene.cluster.process(each).pid for each in (f"agent/{NODE}", "service/hubble-1")),
        ]
    options = ("--h1", "-c", str(CONNECTIONS), "-D", str(ROUND_SECONDS), "-H", f":authority: {FIRST_ROUTE}.test")
    command = inside(scene.cluster.external_host(), "h2load", *options, f"http://{ADDRESSES[proxy]}/items/1")
    before = {pid: cpu_seconds(pid) for pid in pids}
    output = subprocess.check_output(command, text=True, timeout=120)
    time.sleep(SETTLE_SECONDS)
    if not (counted := re.search(r" ([1-9]\d*) succeeded, 0 failed, 0 errored", output)):
        raise RuntimeError(f"some requests to {proxy} failed:\n{output}")
    requests = int(counted[1])
    own, *readers = ((cpu_seconds(pid) - before[pid]) / requests * 1e6 for pid in pids)
    return Sample(requests / ROUND_SECONDS, own, sum(readers))
