"""Upgrades and downgrades a cluster under traffic, one process at a time. The exit code is 1 if a
packet is lost.

::

    python -m tests.cluster.upgrade [--revision REVISION] [--rounds 5] [--seed 1]

A round replaces every component with the older revision's, and then with this tree's. Each process
is stopped gracefully or killed, and its replacement may be killed during startup. In every other
round, the older agents use a different conntrack size. After each half of a round, a policy
changes, a pod is added, and all BPF maps are compared with etcd.

Without --revision, the older revision is the latest release. Before the rounds, whole.py upgrades a
cluster of that release with all its stored data, mesh.py upgrades two connected clusters, and
lossless.py checks upgrade and rollback packet by packet. kinds.py rolls back with objects of kinds
that the release does not know. archives.py opens the data of every release.
"""

import argparse
import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path
from random import Random
from typing import Final

from cilia.cli.localcluster import processes
from cilia.contracts.protocols import IpProtocol
from cilia.kernel.datapath.map_info import open_map_info
from cilia.kernel.datapath.table import Table
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.programs.former_tree import PREVIOUS, ROOT, former_tree
from services.agent.core.conntrack.quota import FAMILIES
from tests.cluster.convergence import converge
from tests.cluster.test_faults import OTHER, PORT, watched_traffic
from tests.cluster.upgrade.archives import ARCHIVES, run_archive
from tests.cluster.upgrade.kinds import run_new_kinds
from tests.cluster.upgrade.lossless import run_lossless
from tests.cluster.upgrade.mesh import run_mesh
from tests.cluster.upgrade.names import run_names
from tests.cluster.upgrade.whole import run_whole
from tools.suites.needs import check_releases

ALTERED: Final = frozenset({"cilia_ct4", "cilia_ct4_index", "cilia_ct6", "cilia_ct6_index"})
"""Maps that have another size or layout in the older revision. Each swap migrates them."""
FORMER_FLOWS: Final = "150000"
"""Size of the maps of flows that former agents want in every other round."""
START_SECONDS: Final = 3.0
"""Time in which a process that starts may be killed: about what it takes."""


class Upgrade:
    """Cluster whose processes are swapped, and what its kernels must keep."""

    def __init__(self, cluster: LocalCluster, former: Path, random: Random) -> None:
        self._cluster = cluster
        self._policies = Policies(cluster)
        self._former = former
        self._random = random
        self._pins = [cluster.layout.pins / node.name for node in cluster.state.nodes]
        self._names = [
            name
            for name, process in cluster.state.processes.items()
            if name.startswith(("agent/", "service/")) and _has_module(former, process.command)
        ]
        self.killed_midway = 0
        self.remade = 0
        """Maps that were made anew for another size or layout."""

    async def play(self, number: int) -> list[str]:
        """Play a round; return what is wrong with the kernels."""
        problems: list[str] = []
        for tree, settings in ((self._former, {"maps-conntrack": FORMER_FLOWS} if number % 2 else {}), (ROOT, {})):
            packets, maps = dict(self._packets()), self._maps()
            for name in self._random.sample(self._names, len(self._names)):
                await self._swap(name, tree, settings if name.startswith("agent/") else {})
            problems += [
                f"{flow} was forgotten: {now.get(flow, 0)} packets after {count}"
                for now in [dict(self._packets())]
                for flow, count in packets.items()
                if now.get(flow, 0) < count
            ]
            remade = {name for name, identity in self._maps().items() if maps.get(name, identity) != identity}
            self.remade += len(remade)
            problems += [f"{name} was made anew" for name in remade if name.partition("/")[2] not in ALTERED]
            await self._change(f"{number}{'former' if tree == self._former else 'today'}")
        return problems

    async def _swap(self, name: str, tree: Path, settings: dict[str, str]) -> None:
        end = self._random.choice((self._cluster.kill, lambda name: processes.terminate([self._cluster.process(name)])))
        await asyncio.to_thread(end, name)
        environment = ("env", f"PYTHONPATH={tree}")
        if self._random.random() < 0.5:
            self._cluster.start(name, wait=False, prefix=environment, settings=settings)
            await asyncio.sleep(self._random.uniform(0, START_SECONDS))
            await asyncio.to_thread(self._cluster.kill, name)
            self.killed_midway += 1
        await asyncio.to_thread(self._cluster.start, name, prefix=environment, settings=settings)

    async def _change(self, suffix: str) -> None:
        """Change policy and have a new pod, and wait until all kernels are as etcd says."""
        await asyncio.to_thread(self._policies.apply, OTHER % (1, self._random.randint(8000, 9000)))
        await asyncio.to_thread(self._cluster.pod, "node2", "shop", f"late-{suffix}", {"app": "monitor"})
        await converge(self._cluster)

    def _packets(self) -> Iterator[tuple[str, int]]:
        """Give the established flows of each node, with the packets that it has counted of them."""
        for pins, layout in product(self._pins, FAMILIES):
            with Table.open_pinned(pins, layout) as table:
                flows = table.items()
            for key, entry in flows:
                if key.protocol == IpProtocol.UDP and PORT in key.port:
                    yield f"{pins.name}: {key}", sum(side.packets for side in entry.side)

    def _maps(self) -> dict[str, int]:
        """Return the pinned maps of all nodes: name -> number in the kernel."""
        paths = (path for pins in self._pins for path in pins.glob("cilia_*"))
        return {f"{path.parent.name}/{path.name}": open_map_info(path).id for path in paths}


def _has_module(tree: Path, command: Sequence[str]) -> bool:
    """Tell whether a revision has the service that a command runs."""
    module = command[command.index("-m") + 1]
    return tree.joinpath(*module.split(".")).is_dir()


async def run(former: Path, rounds: int, seed: int) -> list[str]:
    """Play the rounds on a cluster of their own; return what went wrong."""
    cluster = LocalCluster.up(f"upgrade-{os.getpid()}", nodes=2)
    problems: list[str] = []
    try:
        upgrade = Upgrade(cluster, former, Random(seed))
        async with watched_traffic(cluster, Policies(cluster)) as watched:
            for number in range(rounds):
                began = time.monotonic()
                problems += await upgrade.play(number)
                print(f"round {number + 1} of {rounds}: {time.monotonic() - began:.0f} s", flush=True)
        sent = sum(tally.sent for tally in watched.allowed.values())
        print(
            f"{sent} packets and connections, {watched.denied} denied attempts; "
            f"{upgrade.killed_midway} processes killed midway, "
            f"{upgrade.remade} maps recreated"
        )
        leaks = [f"{watched.leaked} denied attempts got through"] if watched.leaked else []
        idle = [] if watched.is_telling() else ["too little traffic to tell anything"]
        return [*problems, *watched.losses(), *leaks, *idle]
    finally:
        cluster.down()


def run_releases(former: Path) -> list[str]:
    """Upgrade from the latest release, and open the data of all; return what went wrong."""
    scenarios = (run_whole, run_lossless, run_names, run_new_kinds, run_mesh)
    problems = [problem for scenario in scenarios for problem in asyncio.run(scenario(former))]
    return problems + [problem for path in sorted(ARCHIVES.iterdir()) for problem in run_archive(path)]


def main() -> int:
    """Run it."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\n")[0])
    parser.add_argument("--revision", help="play only the rounds, with this git revision instead of the release")
    parser.add_argument("--rounds", type=int, default=5, help="ways there and back (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=1, help="of the order, the ends and the kills")
    arguments = parser.parse_args()
    if arguments.revision:
        command = ["git", "cat-file", "-e", f"{arguments.revision}^{{tree}}"]
        if subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode:
            parser.error(f"this clone has no {arguments.revision}; 'git fetch --unshallow' brings all revisions")
    elif missing := check_releases(ROOT):
        print(f"skipped: {missing}")
        return 0
    with former_tree(arguments.revision or PREVIOUS) as former:
        problems = [] if arguments.revision else run_releases(former)
        problems += asyncio.run(run(former, arguments.rounds, arguments.seed))
    for problem in problems:
        print(problem)
    return min(len(problems), 1)


if __name__ == "__main__":
    sys.exit(main())
