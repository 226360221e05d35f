"""The watcher of Kubernetes' API server: one for the cluster, so that no node needs one.

Every replica lists and watches. The elected one turns objects into Cilia's own, tells agents of
their pods, and writes status back. It keeps nothing: etcd only elects it.
"""

import asyncio
from typing import NoReturn

from cilia.lifecycle import run_service
from cilia.metrics import Metrics
from cilia.owner.resources import Resources, open_resources
from cilia.owner.service import Owner
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.resources import NODES
from services.kubernetes.config import Config
from services.kubernetes.definitions.room import keep_registered
from services.kubernetes.exports.flow_events import FlowEvents
from services.kubernetes.exports.room import Exports
from services.kubernetes.fitness import Fitness
from services.kubernetes.imports.room import Imports
from services.kubernetes.node import read_node
from services.kubernetes.nodes.room import Nodes
from services.kubernetes.term import Work, in_office
from services.kubernetes.watches import Watches
from services.kubernetes.workloads.room import Workloads


async def run(config: Config) -> None:
    """Serve until told to stop."""
    metrics, ready = Metrics(), asyncio.Event()
    async with connect_api(config.api) as client:
        watches = Watches(client, metrics)
        fitness = Fitness(watches.ailment)
        async with open_resources("kubernetes", config, unfit=fitness.unfit) as resources:
            nodes = watches.watch(NODES, read_node)
            workloads = Workloads(resources.bus, watches, nodes, metrics)
            members = Nodes(resources.bus, nodes, retaint=config.retaint)
            elected: dict[str, Work] = {
                "definitions": keep_registered,
                "nodes": members.keep,
                "imports": Imports(config.cluster, watches, metrics).run,
                "workloads": workloads.publish,
            }
            following = members.loops()
            if config.exports:
                exports = Exports(
                    resources.bus, watches, config, pods=workloads.pods, nodes=nodes, members=members.members
                )
                elected["exports"] = exports.keep
                following |= exports.loops()
            if config.flow_events:
                elected["flow events"] = FlowEvents(workloads.pods.objects).tell
            loops = {
                **watches.loops(),
                **following,
                "fitness": lambda: fitness.run(resources.bus),
                "etcd": lambda: _follow_etcd(resources, ready),
                "rows": workloads.derive,
                **{name: in_office(resources, client, work) for name, work in elected.items()},
            }
            owner = Owner(
                resources=resources,
                publishers=(),
                calls={},
                loops=loops,
                ready=ready,
                metrics=metrics,
                ailment=watches.ailment,
            )
            await owner.run()


async def _follow_etcd(resources: Resources, ready: asyncio.Event) -> None:
    """Hear etcd, for its vital sign and its restores."""
    async for _ in resources.mirror.follow(()):
        ready.set()


def main() -> NoReturn:
    """Run the service as a process."""
    run_service("kubernetes", Config, run)


if __name__ == "__main__":
    main()
