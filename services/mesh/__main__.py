"""The mesh: exports this cluster to others, and keeps what they export (docs/mesh.md).

Owner of the tables clusters and remote-nodes. Its state is etcd's; a replica may be killed at any
moment, and any number of them may run.
"""

from typing import NoReturn

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES
from cilia.lifecycle import run_service
from cilia.metrics import Metrics
from cilia.owner.informer import Informer
from cilia.owner.resources import open_resources
from cilia.owner.service import Owner
from cilia.owner.unreadable import measure_unreadable
from cilia.table.publisher import TablePublisher
from services.mesh.cache import MeshCache
from services.mesh.config import Config
from services.mesh.gateway.room import run_gateway


async def run(config: Config) -> None:
    """Serve until told to stop."""
    keys, metrics = Keys(config.cluster), Metrics()
    cache = MeshCache(keys, config.cluster)
    async with open_resources("mesh", config) as resources:
        tables = (TablePublisher(resources.bus, CLUSTERS), TablePublisher(resources.bus, REMOTE_NODES))
        informer = Informer(resources.mirror, cache.prefixes, cache, tables)
        measure_unreadable(metrics, informer.unreadable)
        owner = Owner(
            resources=resources,
            publishers=tables,
            calls={},
            loops={
                "informer": informer.run,
                "gateway": lambda: run_gateway(config, lambda name: name in cache.remotes, informer.ready),
            },
            ready=informer.ready,
            metrics=metrics,
        )
        await owner.run()


def main() -> NoReturn:
    """Run the service as a process."""
    run_service("mesh", Config, run)


if __name__ == "__main__":
    main()
