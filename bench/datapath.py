"""Compares Cilia's data plane with plain routing, nftables, plain VXLAN and a minimal BPF program.

Run ``python -m bench.datapath [--quick] [--beside REVISION] [--rounds N] [--json]``. All variants
are set up first and then measured in interleaved rounds, so that noise affects them equally. A
ratio is the median of the rounds' ratios. Both ends of the traffic are pinned to one CPU, because
wake-ups across CPUs would hide every difference. A rate is per second of that CPU's time, including
softirqs.

Figures, by name:

- ``datapath.*.ns``: one packet in one program, by BPF_PROG_TEST_RUN, or for ``live*`` by
  kernel.bpf_stats. ``datapath.*.ratio``: relative to the minimal program; use this to compare
  machines. ``datapath.*.former_ratio``: relative to the programs of ``--beside``.
- ``forward``, ``reply``: a packet of an established flow. ``snat``: a masqueraded packet in
  ``to_uplink``.
- ``new``, ``new_scattered``: a flow's first packet with its event, from ascending or from scattered
  ports. ``new_alone``: as ``new_scattered``, but an earlier revision's verdict cache is off.
- ``drop``: a denied packet with its event. ``drop_new``: the same from a new port. ``drop_flood``:
  a denied packet whose event the rate limit suppresses.
- ``loopback.*``: client and server in one namespace, which no container network can beat.
- ``local.*``, ``vxlan.*``: Cilia on one node and across two, with policy at both ends. The server's
  policy lists 10 ports, or N ports for ``local.N.*``.
- ``plain.*``, ``plain_vxlan.*``: the same links, addresses and MTU without BPF programs.
- ``bare_vxlan.*``: Cilia's tunnel and hooks, with programs that only forward (bench/bare.py).
- ``minimal.*``: the minimal program (bpf/tests/minimal.c) in place of Cilia's.
- ``nft.N.*``: plain routing with conntrack and N nftables rules, which accepts established packets
  first, as firewalls do. ``nft_rules_first.N.*``: the N rules come first.
- ``*.rr.*``: request and response. ``*.crr.*``: the same with a new connection each time.
  ``*.stream.*``: throughput.
- ``*.ratio``: Cilia's rate divided by that of plain routing (``local``), plain VXLAN (``vxlan``),
  nftables (``nft*``) or Cilia with 10 ports (``flat``). Higher is better. For ``minimal``, it is
  the minimal program's rate divided by Cilia's.
"""

import argparse
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain
from typing import Final

from bench.bare import bare_programs
from bench.beside import add_beside_flag, tree_of
from bench.live import in_front, measure_live, minimal_program
from bench.nftables import Order, nftables
from bench.ours import ENTRIES, Ours, our_cluster
from bench.plain import plain_routing, plain_vxlan
from bench.programs import measure_programs
from bench.report import Figure, report_until_interrupted, summarize
from bench.traffic import Generator, Sample, TrafficPath, compiled_generator
from cilia.cli.localcluster.layout import Layout
from cilia.kernel.datapath.programs import Program
from laboratory.rounds import Rounds, ratios

PROGRAM_ROUNDS: Final = 60
ROUNDS: Final = 15
STREAMS: Final = 4
"""Multiplier for the rounds of throughput, whose results vary by tens of percent."""
SECONDS: Final = 0.3
GB: Final = 1e9
Runs = dict[str, Callable[[], Sample]]
Samples = Mapping[str, Sequence[Sample]]


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description="Compare the data plane with plain routing, nftables and VXLAN.")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="rounds per kind of traffic (default: %(default)s)")
    parser.add_argument("--quick", action="store_true", help="time only the BPF programs (about 10 s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    add_beside_flag(parser)
    arguments = parser.parse_args()
    turns = Rounds()
    with tree_of(arguments.beside) as former:
        figures = measure_programs(PROGRAM_ROUNDS, turns, former)
        if not arguments.quick:
            figures = chain(figures, measure_traffic(turns, arguments.rounds))
        return report_until_interrupted(figures, as_json=arguments.json)


def measure_traffic(turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Measure real traffic on one node and across two, and the time spent in the BPF programs."""
    with ExitStack() as stack:
        generator = stack.enter_context(compiled_generator())
        ours = stack.enter_context(our_cluster())
        yield from measure_one_node(ours, generator, turns, rounds)
        yield from measure_two_nodes(ours, generator, turns, rounds)
        with minimal_program(ours) as minimal:
            yield from measure_live(ours, generator, minimal, turns, rounds)


def measure_one_node(ours: Ours, generator: Generator, turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Compare Cilia with plain routing, nftables and the minimal program."""
    first = ENTRIES[0]
    ways = {"local" if count == first else f"local.{count}": ours.way(pod) for count, pod in ours.local.items()}
    layout = Layout(f"bench-{os.getpid()}-plain")
    with ExitStack() as stack:
        _, ways["plain"] = stack.enter_context(plain_routing(layout, "plain"))
        for order, prefix in ((Order.STATE_FIRST, "nft"), (Order.RULES_FIRST, "nft_rules_first")):
            for count in ENTRIES:
                ways[f"{prefix}.{count}"] = stack.enter_context(nftables(layout, count, order))
        minimal = stack.enter_context(minimal_program(ours))
        instead: Runs = {"minimal": partial(replaced, generator, ours, minimal)}
        instead |= runs(
            generator, "rr", {"loopback": TrafficPath(ways["plain"].client, ways["plain"].client, "127.0.0.1")}
        )
        rr = turns.take("requests on one node", runs(generator, "rr", ways) | instead, rounds)
        yield from transactions("rr", rr)
        yield from ratios_on_one_node("rr", rr)
        yield ratio("minimal.rr.ratio", rr["minimal"], rr["local"])
        yield ratio("local.rr.loopback.ratio", rr["local"], rr["loopback"])
        crr = turns.take("connections on one node", runs(generator, "crr", ways), rounds)
        yield from transactions("crr", crr)
        yield from ratios_on_one_node("crr", crr)
        few = {name: way for name, way in ways.items() if name in ("local", "plain", f"nft.{first}")}
        stream = turns.take("throughput on one node", runs(generator, "stream", few), STREAMS * rounds)
        yield from throughput(stream)
        yield ratio("local.stream.ratio", stream["local"], stream["plain"])


def ratios_on_one_node(kind: str, samples: Samples) -> Iterator[Figure]:
    """Yield Cilia's ratios to plain routing, to nftables, and to Cilia with the smallest policy."""
    yield ratio(f"local.{kind}.ratio", samples["local"], samples["plain"])
    for count in ENTRIES:
        same_size = samples["local" if count == ENTRIES[0] else f"local.{count}"]
        if count != ENTRIES[0]:
            yield ratio(f"flat.{count}.{kind}.ratio", same_size, samples["local"])
        for prefix in ("nft", "nft_rules_first"):
            yield ratio(f"{prefix}.{count}.{kind}.ratio", same_size, samples[f"{prefix}.{count}"])


def measure_two_nodes(ours: Ours, generator: Generator, turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Compare Cilia with plain VXLAN."""
    with plain_vxlan(Layout(f"bench-{os.getpid()}-vxlan")) as plain, bare_programs(ours) as bare:
        ways = {"vxlan": ours.way(ours.remote), "plain_vxlan": plain}

        def by_bare(kind: str) -> Sample:
            with bare():
                return generator.run(kind, ways["vxlan"], SECONDS)

        for kind, name, count in (
            ("rr", "requests", rounds),
            ("crr", "connections", rounds),
            ("stream", "throughput", STREAMS * rounds),
        ):
            limit: Runs = {} if kind == "stream" else {"bare_vxlan": partial(by_bare, kind)}
            samples = turns.take(f"{name} over VXLAN", runs(generator, kind, ways) | limit, count)
            yield from throughput(samples) if kind == "stream" else transactions(kind, samples)
            for each in ("vxlan", *limit):
                yield ratio(f"{each}.{kind}.ratio", samples[each], samples["plain_vxlan"])


def replaced(generator: Generator, ours: Ours, program: Program) -> Sample:
    """Measure request-response traffic with another program attached in front of Cilia's."""
    with in_front(program, ours):
        return generator.run("rr", ours.way(ours.local[ENTRIES[0]]), SECONDS)


def runs(generator: Generator, mode: str, ways: Mapping[str, TrafficPath]) -> Runs:
    """Return the runs of one kind of traffic."""
    return {name: lambda way=way: generator.run(mode, way, SECONDS) for name, way in ways.items()}  # type: ignore[misc]


def ratio(name: str, one: Sequence[Sample], other: Sequence[Sample]) -> Figure:
    """Return the quotient of two rates."""
    return summarize(name, "ratio", ratios([each.per_second for each in one], [each.per_second for each in other]))


def transactions(mode: str, samples: Samples) -> list[Figure]:
    """Return rate, latency and CPU time of every subject's transactions."""
    figures = []
    for name, each in samples.items():
        prefix = f"{name}.{mode}"
        figures.append(summarize(f"{prefix}.per_s", "/s", [one.per_second for one in each]))
        figures.append(summarize(f"{prefix}.p50_us", "us", [one.p50_ns / 1e3 for one in each]))
        figures.append(summarize(f"{prefix}.p99_us", "us", [one.p99_ns / 1e3 for one in each]))
        figures.append(summarize(f"{prefix}.cpu_us", "us", [one.cpu_seconds / one.count * 1e6 for one in each]))
    return figures


def throughput(samples: Samples) -> list[Figure]:
    """Return rate and CPU time of every subject's stream."""
    figures = []
    for name, each in samples.items():
        figures.append(summarize(f"{name}.stream.gbit_s", "Gbit/s", [one.per_second * 8 / 1e9 for one in each]))
        cpu = [one.cpu_seconds / one.count * GB for one in each]
        figures.append(summarize(f"{name}.stream.cpu_s_per_gb", "s/GB", cpu))
    return figures


if __name__ == "__main__":
    sys.exit(main())
