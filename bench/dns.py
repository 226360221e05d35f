"""Measures the cost of DNS policy, and the speed of resolving Service names.

Run ``python -m bench.dns [lookups] [packets] [names] [--json]``. It needs ``tools/bootstrap dns``.

``lookups``: dnsperf in a pod queries dnsmasq in another pod of the same node, for the A and AAAA
records of 500 names. The baseline, *direct*, uses a port that Cilia does not inspect. It is
compared with a DNS rule of one pattern, a rule of 1,000 patterns, DNS visibility without a rule,
and forwarding through a second dnsmasq without a cache. The agent runs with its defaults and reads
the events.

``packets``: the time per packet in the BPF program from_pod. A node whose pod has resolved 100,000
addresses is compared with a node without DNS policy.

``names``: lookups of Service names, compared with CoreDNS (:mod:`bench.dns_names`).
"""

import os
import random
import re
import string
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench.dns_names import measure_names
from bench.programs import CLIENT_PORT, SHIPPED, SYN, TCP, compiled, runs, tcp
from bench.report import Figure, report_until_interrupted, summarize
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.machine import Machine
from laboratory.datapath.rig import WORLD, A, Pod, node
from laboratory.dns.manifests import SERVER_LABELS, SERVER_NAMESPACE, by_name
from laboratory.dns.scene import ALLOW, dns_rule, open_scene, plain, to_fqdns
from laboratory.dns.servers import dnsmasq, inside
from laboratory.policies import Policies
from laboratory.rounds import Rounds, ratios

ROUNDS, SECONDS = 15, 1
PATTERNS, NAMES, LEARNT = 1000, 500, 100_000
PORT: Final = 5300
FAST_PATH: Final = {"routes_world_in_bpf": False}
"""The test node has no routes, so its packets to the world would otherwise miss the fast path."""
PREFIX_IDENTITY: Final = 1 << 24 | 1


def _patterns_and_names() -> tuple[list[str], list[str]]:
    draw = random.Random(1)
    domains = ["".join(draw.choices(string.ascii_lowercase, k=draw.randint(5, 12))) + ".test" for _ in range(PATTERNS)]
    patterns = [draw.choice(["api-1.eu.", "*.eu.", "**.", "api-*.*."]) + domain for domain in domains]
    return patterns, [f"api-1.eu.{domain}" for domain in domains[:NAMES]]


def _lookups_per_second(client: Machine, server: Machine, port: int, queries: Path) -> float:
    command = inside(client, "dnsperf", "-s", server.ipv4, "-p", str(port), "-d", str(queries), "-l", str(SECONDS))
    output = subprocess.check_output(command, text=True)
    if not re.search(r"NOERROR \d+ \(100.00%\)", output) or not re.search(r"Queries lost:\s+0 ", output):
        raise RuntimeError(f"some lookups of {client.name} failed:\n{output}")
    return float(re.findall(r"Queries per second:\s+([\d.]+)", output)[0])


def measure_lookups() -> Iterator[Figure]:
    """Yield the lookup rates and their ratios."""
    patterns, names = _patterns_and_names()
    with TemporaryDirectory() as directory, ExitStack() as stack:
        hosts, queries, log = (Path(directory, name) for name in ("hosts", "queries", "log"))
        hosts.write_text(
            "".join(f"198.18.{at >> 8}.{at & 255} {name}\n2001:db8::{at} {name}\n" for at, name in enumerate(names))
        )
        queries.write_text("".join(f"{name} A\n{name} AAAA\n" for name in names))
        cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=1)
        stack.callback(cluster.down)
        server = cluster.pod("node1", SERVER_NAMESPACE, "dns", SERVER_LABELS)
        free, one, many, forwarder = (
            cluster.pod("node1", "default", app, {"app": app}) for app in ("free", "one", "many", "forwarder")
        )
        for port in (53, PORT):
            stack.enter_context(dnsmasq(server, log, f"--addn-hosts={hosts}", "--local-ttl=30", port=port))
        stack.enter_context(dnsmasq(forwarder, log, f"--server={server.ipv4}#{PORT}", "--cache-size=0", port=PORT))
        Policies(cluster).apply(by_name(["**.test"], ["**.test"], app="one", port=PORT))
        Policies(cluster).apply(by_name(patterns, patterns, app="many", port=PORT))
        paths = {
            "direct": (free, server, PORT),
            "observed": (free, server, 53),
            "patterns_1": (one, server, PORT),
            "patterns_1000": (many, server, PORT),
            "dnsmasq": (free, forwarder, PORT),
        }
        rates = Rounds().take(
            "lookups", {name: partial(_lookups_per_second, *path, queries) for name, path in paths.items()}, ROUNDS
        )
    yield from (summarize(f"dns.lookups.{name}.per_s", "1/s", samples) for name, samples in rates.items())
    for other in ("direct", "dnsmasq"):
        yield summarize(f"dns.lookups.{other}.ratio", "ratio", ratios(rates["patterns_1000"], rates[other]))
    yield summarize("dns.patterns_1000.ratio", "ratio", ratios(rates["patterns_1000"], rates["patterns_1"]))
    yield summarize("dns.observed.ratio", "ratio", ratios(rates["observed"], rates["direct"]))


def measure_packets() -> Iterator[Figure]:
    """Yield the cost of packets that are allowed by name, relative to those allowed by CIDR."""
    patterns, names = _patterns_and_names()
    with ExitStack() as stack:
        file, variables = stack.enter_context(compiled("flows")), SHIPPED | {"dns_address_sets": 16384} | FAST_PATH
        nodes = (stack.enter_context(node(file, max_entries={}, variables=variables)) for _ in range(2))
        named, by_cidr = (stack.enter_context(open_scene(each, False)) for each in nodes)
        named.enforce(dns_rule("*"), to_fqdns(*patterns, port=80))
        for first in range(0, LEARNT, 100):
            named.learn(names[first // 100 % 100], *range(first, first + 100), ttl=3600)
        by_cidr.node.locate("198.18.0.0/15", PREFIX_IDENTITY)
        by_cidr.enforce(plain(ALLOW, TCP, 80, PREFIX_IDENTITY))
        peer, subjects = Pod(named.address(1), WORLD), {}
        for kind, scene in (("name", named), ("cidr", by_cidr)):
            if not scene.connects(1, 80, sport=CLIENT_PORT) or len(named.records()) != LEARNT:
                raise RuntimeError(f"the flow by {kind} is not prepared, so another path would be measured")
            subjects[f"established.{kind}"] = runs(scene.node, "from_pod", "lxc1", tcp(A, peer, CLIENT_PORT, 80))
            subjects[f"first.{kind}"] = runs(scene.node, "first_from_pod", "lxc1", tcp(A, peer, CLIENT_PORT, 80, SYN))
        times = Rounds().take("packets", subjects, 101)
    yield from (summarize(f"dns.{name}.ns", "ns", samples) for name, samples in times.items())
    for packet in ("established", "first"):
        yield summarize(f"dns.{packet}.ratio", "ratio", ratios(times[f"{packet}.name"], times[f"{packet}.cidr"]))


PARTS: Final = {"lookups": measure_lookups, "packets": measure_packets, "names": measure_names}

if __name__ == "__main__":
    chosen = [each for each in sys.argv[1:] if each != "--json"] or list(PARTS)
    if not PARTS.keys() >= set(chosen):
        sys.exit(__doc__)
    sys.exit(
        report_until_interrupted((each for part in chosen for each in PARTS[part]()), as_json="--json" in sys.argv)
    )
