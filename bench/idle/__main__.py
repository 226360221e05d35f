"""Processor time and memory of an idle cluster, compared with release 36902125.

``python -m bench.idle [--json]`` needs root and takes about four minutes. Three clusters run at the
same time, so that noise affects them equally: that release, the current code, and the current code
with its control plane in one process. Each is what ``cilia cluster up`` starts, with two pods on
each node.

``idle.cpu.ratio`` covers all processes, including etcd and NATS. The control plane's memory covers
Cilia's components, including hubble. The figures of the role ``agent`` are sums over three nodes.
"""

import argparse
import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from typing import Final

from bench.idle.clusters import find_processes, idle_cluster
from bench.idle.usage import Meter, Usage
from bench.report import Figure, report_until_interrupted, summarize
from laboratory.programs.former_tree import ROOT, former_tree

RELEASE: Final = "36902125"
SETTLE_SECONDS: Final = 45.0
MEASURE_SECONDS: Final = 120.0
"""Long enough to include work that is done once a minute."""


def measure() -> Iterator[Figure]:
    """Run the three clusters, and yield their figures."""
    with former_tree(RELEASE) as former, ExitStack() as stack:
        variants = {"former": (former, ()), "separate": (ROOT, ()), "single_process": (ROOT, ("--single-process",))}
        clusters = {
            variant: stack.enter_context(idle_cluster(tree, f"idle{os.getpid()}-{number}", *flags))
            for number, (variant, (tree, flags)) in enumerate(variants.items())
        }
        time.sleep(SETTLE_SECONDS)
        meters = {variant: Meter(find_processes(name)) for variant, name in clusters.items()}
        time.sleep(MEASURE_SECONDS)
        usages = {variant: meter.read() for variant, meter in meters.items()}
    for variant, roles in usages.items():
        yield from _describe(f"idle.{variant}", roles)
    yield from _compare(usages)


def _describe(prefix: str, roles: Mapping[str, Usage]) -> Iterator[Figure]:
    for role, usage in roles.items():
        name = f"{prefix}.{role.replace('-', '_')}"
        yield summarize(f"{name}.cpu.percent", "percent", [usage.cpu_percent])
        yield summarize(f"{name}.wakeups.per_s", "per_s", [usage.wakeups_per_second])
        yield summarize(f"{name}.rss.mb", "mb", [usage.rss_megabytes])
    yield summarize(f"{prefix}.cpu.percent", "percent", [_total_cpu(roles)])


def _compare(usages: Mapping[str, Mapping[str, Usage]]) -> Iterator[Figure]:
    for name, variant, read in (
        ("idle.cpu.ratio", "separate", _total_cpu),
        ("idle.single_process.cpu.ratio", "single_process", _total_cpu),
        ("idle.control_plane.rss.ratio", "single_process", _control_plane_rss),
        ("idle.separate.control_plane.rss.ratio", "separate", _control_plane_rss),
        ("idle.agent.rss.ratio", "separate", _agent_rss),
    ):
        yield summarize(name, "ratio", [read(usages[variant]) / read(usages["former"])])


def _total_cpu(roles: Mapping[str, Usage]) -> float:
    return sum(usage.cpu_percent for usage in roles.values())


def _control_plane_rss(roles: Mapping[str, Usage]) -> float:
    return sum(usage.rss_megabytes for role, usage in roles.items() if role not in ("etcd", "nats", "agent"))


def _agent_rss(roles: Mapping[str, Usage]) -> float:
    return roles["agent"].rss_megabytes


def main() -> int:
    """Measure and print. Return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    return report_until_interrupted(measure(), as_json=parser.parse_args().json)


if __name__ == "__main__":
    sys.exit(main())
