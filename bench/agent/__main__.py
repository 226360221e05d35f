"""Compares an agent in a cluster of 5,000 nodes with the agent of a release. It needs root.

Both agents run at the same time, each with 201 pods. They receive what an agent receives in
``bench.scale --full``: 5,000 nodes, 20,000 Services, 100,000 backends, their pods' policies and
peers, and the changes if each pod lives for an hour. The control plane holds nothing else, and the
benchmark publishes the Services itself. A ratio below 1 means that this tree's agent needs less.
"""

import argparse
import asyncio
import gc
import os
import signal
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from compileall import compile_dir
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import uvloop

from bench.agent.agents import Agent
from bench.agent.peers import Peers
from bench.agent.services import ServiceTables
from bench.report import Figure, report, summarize
from bench.scale.pacing import running
from bench.scale.workload import POD_LIFE_SECONDS
from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.discovery import require_root
from cilia.cli.localcluster.layout import Families, node_names
from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.keys import Keys
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.programs.former_tree import ROOT, former_tree

NAME: Final = "benchagent"
NODES: Final = node_names(2)
IPAM: Final = {"pools": "default=10.0.0.0/10/24", "stale-seconds": "3600"}
"""The simulated nodes send no heartbeats."""
SIMULATED_NETWORK: Final = "172.16.0.0/16"
COMPONENTS: Final = [f"service/{each}-1" for each in ("ipam", "identity", "policy", "recorder")]
WARM_UP_SECONDS: Final = 10.0
"""Time until the publishers have used up their allowance for bursts."""


@contextmanager
def local_cluster() -> Iterator[LocalCluster]:
    """Run an empty cluster, and enter its hub's network namespace."""
    local = LocalCluster.up(NAME, nodes=len(NODES), families=Families.IPV4, service_settings={"ipam": IPAM})
    layout = local.layout
    try:
        ip(f"-n {layout.hub}", [f"route add blackhole {SIMULATED_NETWORK}"])
        for node in NODES:
            ip(f"-n {layout.namespace(node)}", [f"route add {SIMULATED_NETWORK} via {layout.hub_address}"])
        with local.entered():
            yield local
    finally:
        local.down()


def compared(name: str, unit: str, values: Sequence[float]) -> list[Figure]:
    """Return this tree's value, the release's, and their ratio."""
    ours, former = values
    return [
        summarize(f"agent.{name}", unit, [ours]),
        summarize(f"agent.former.{name}", unit, [former]),
        summarize(f"agent.{name}.former_ratio", "ratio", [ours / former]),
    ]


async def fill(local: LocalCluster, peers: Peers) -> None:
    """Store the policies, nodes and pods. Only the COMPONENTS run afterwards."""
    await peers.apply_policies()
    await peers.confirm_requests()
    ours = [process for name, process in local.state.processes.items() if name.startswith(("agent/", "service/"))]
    await asyncio.to_thread(processes.terminate, ours)
    etcd = EtcdConfig(endpoints=(local.layout.etcd,), timeout_seconds=60, max_txn_ops=processes.MAX_TXN_OPS)
    async with connect_kvstore(etcd) as kvstore:
        await peers.store(kvstore, Keys(NAME))
    await asyncio.to_thread(local.restart_gently, COMPONENTS, lambda _: None)


async def under_churn(agents: Sequence[Agent], peers: Peers, tables: ServiceTables, seconds: float) -> list[Figure]:
    """Measure while backends, peers and the agents' own pods are replaced."""

    def read_counters() -> list[float]:
        return [time.monotonic(), tables.changes, peers.replaced, *(each.cpu_seconds() for each in agents)]

    own = peers.local[: round(seconds * len(peers.local) / POD_LIFE_SECONDS)]
    async with running(peers.churn()), running(tables.churn()):
        await asyncio.sleep(WARM_UP_SECONDS)
        before = read_counters()
        await asyncio.gather(asyncio.sleep(seconds), *(each.create_pods(own) for each in agents))
        passed, changes, replaced, *used = (new - old for new, old in zip(read_counters(), before, strict=True))
    return [
        summarize("agent.churn.backend_changes.per_s", "1/s", [changes / passed]),
        summarize("agent.churn.peers_replaced.per_s", "1/s", [replaced / passed]),
        *compared("churn.cpu_percent", "%", [100 * each / passed for each in used]),
    ]


async def measure(local: LocalCluster, former: Path, seconds: float) -> AsyncIterator[list[Figure]]:
    """Yield the figures of each phase."""
    agents = [Agent(local, node, tree) for node, tree in zip(NODES, (ROOT, former), strict=True)]
    async with connect_bus(BusConfig(urls=(local.layout.nats,)), cluster=NAME, name="bench") as bus:
        peers = await asyncio.to_thread(Peers, bus)
        await fill(local, peers)
        tables = ServiceTables(bus)
        gc.freeze()
        async with running(tables.serve()):
            await peers.wait_confirmed()
            yield compared("start.cpu_s", "s", await asyncio.gather(*(each.restart() for each in agents)))
            await asyncio.gather(*(each.create_pods(peers.local) for each in agents))
            yield compared("rss.mb", "MB", [each.megabytes() for each in agents])
            yield compared("restart.cpu_s", "s", await asyncio.gather(*(each.restart() for each in agents)))
            yield await under_churn(agents, peers, tables, seconds)
            yield compared("restarted.rss.mb", "MB", [each.megabytes() for each in agents])


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(prog="python -m bench.agent", description=__doc__)
    parser.add_argument("--beside", metavar="REVISION", default="5ba70a14", help="the release (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=60.0, help="length of the churn (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    arguments = parser.parse_args()
    require_root("bench.agent")
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installation does not compile at each start
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    async def run(local: LocalCluster, former: Path) -> None:
        async for figures in measure(local, former, arguments.seconds):
            report(figures, as_json=arguments.json)

    with former_tree(arguments.beside) as former, local_cluster() as local:
        for package in ("cilia", "services/agent"):
            compile_dir(former / package, quiet=1)
        uvloop.run(run(local, former))


if __name__ == "__main__":
    main()
