"""Measures a cluster of up to 20,000 nodes and four million pods on one machine. It needs root.

etcd, NATS, two replicas of each component, and three agents with their kernel state and pods are
real. The other nodes are simulated. A figure is measured unless its note starts with COMPUTED.
Progress, and the stacks of long event-loop blocks, go to standard error. bench/scale/README.md
describes the figures and what the simulation leaves out.
"""

import argparse
import os
import resource
import signal
import sys
from pathlib import Path
from typing import Final

import uvloop

from bench.report import report
from bench.scale.cluster import BENCH, NAME, Cluster, local_cluster
from bench.scale.costs import memory
from bench.scale.phases import Phases, say
from bench.scale.scenario import BRIEF, LEAN, LEAN_PARTS, PARTS, THOROUGH, Scenario
from bench.scale.workload import FULL_NODES, MAX_NODES, Workload
from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.discovery import require_root
from cilia.cli.localcluster.processes import MAX_REQUEST_BYTES, MAX_TXN_OPS
from cilia.contracts.principals import Role
from cilia.runtime.errors import Failure
from cilia.store.kvstore import EtcdConfig, connect_kvstore

DEFAULT_NODES: Final = FULL_NODES // 5
QUICK_NODES: Final = FULL_NODES // 50
SIZES: Final = range(50, MAX_NODES + 1, 5)


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.scale", description=__doc__)
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--full", dest="nodes", action="store_const", const=FULL_NODES, help=f"{FULL_NODES:,} nodes")
    size.add_argument("--nodes", type=int, help=f"nodes; all else is in proportion (default {DEFAULT_NODES})")
    parser.add_argument("--quick", action="store_true", help=f"measure briefly, by default with {QUICK_NODES} nodes")
    parser.add_argument(
        "--lean", action="store_true", help="single replicas, no TLS and few phases, for the largest sizes"
    )
    parser.add_argument("--only", nargs="+", choices=(*PARTS, "rebuild"), help="measure only these parts")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    parser.add_argument("--logs", type=Path, metavar="DIRECTORY", help="keep the logs and the loop probes' files")
    arguments = parser.parse_args()
    if arguments.nodes is None:
        arguments.nodes = QUICK_NODES if arguments.quick else DEFAULT_NODES
    if arguments.nodes not in SIZES:
        parser.error(f"--nodes {arguments.nodes}: must be a multiple of {SIZES.step} from {SIZES[0]} to {SIZES[-1]}")
    arguments.only = arguments.only or (LEAN_PARTS if arguments.lean else PARTS)
    if arguments.lean and (needy := {"storms", "faults", "kubernetes"}.intersection(arguments.only)):
        parser.error(f"--only {min(needy)}: cannot be combined with --lean")
    if {"rebuild", "kubernetes"} <= set(arguments.only):
        parser.error("--only rebuild: cannot be combined with kubernetes")
    return arguments


async def measure(local: LocalCluster, workload: Workload, phases: Phases, arguments: argparse.Namespace) -> None:
    """Connect to the cluster and run all phases."""
    effort = LEAN if arguments.lean else BRIEF if arguments.quick else THOROUGH
    pki = None if arguments.lean else local.layout.credentials
    nats = BusConfig(urls=(local.layout.nats,), tls=pki / str(BENCH) if pki else None, ping_seconds=10)
    etcd = EtcdConfig(
        endpoints=(local.layout.etcd,),
        tls=pki / Role.KEEPER if pki else None,
        timeout_seconds=60,
        max_txn_ops=MAX_TXN_OPS,
        max_request_bytes=MAX_REQUEST_BYTES,
    )
    async with (
        connect_bus(nats, cluster=NAME, name="bench") as bus,
        connect_kvstore(etcd) as kvstore,
    ):
        cluster = Cluster(local, workload, bus, kvstore)
        await phases.within_memory(Scenario(cluster, phases, effort, arguments.only).run(), memory(cluster, "at_end."))


def main() -> int:
    """Measure and report. The exit code is 1 if a phase failed."""
    arguments = parse_arguments()
    phases = Phases(lambda figure: report([figure], as_json=arguments.json))
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installation does not compile at each start
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        require_root("bench.scale")
        workload = Workload(arguments.nodes)
        with local_cluster(workload, arguments.logs, is_lean=arguments.lean) as local:
            uvloop.run(measure(local, workload, phases, arguments))
    except KeyboardInterrupt:
        say("interrupted; the figures so far are above")
        return 128 + signal.SIGINT
    except Failure as failure:
        say(f"bench.scale: {failure}")
        return failure.exit_code
    if phases.failed:
        say(f"failed phases: {', '.join(phases.failed)}")
    return int(bool(phases.failed))


if __name__ == "__main__":
    sys.exit(main())
