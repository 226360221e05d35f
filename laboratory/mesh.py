"""Starts a mesh of local clusters for tests.

To simulate a network partition in the mesh, use :func:`laboratory.partitions.cut`.
"""

from collections.abc import Mapping, Sequence
from itertools import combinations

from cilia.cli.localcluster.cluster import NO_SERVICE_SETTINGS, NO_SETTINGS
from cilia.cli.localcluster.mesh import connect
from cilia.cli.localcluster.processes import ServiceSettings
from laboratory.cluster import LocalCluster


class LocalMesh:
    """Running clusters that share one underlay, in the order in which they were started."""

    def __init__(self, clusters: Sequence[LocalCluster] = ()) -> None:
        self.clusters = list(clusters)

    @classmethod
    def up(
        cls,
        names: Sequence[str],
        *,
        nodes: int = 2,
        replicas: int = 1,
        secure: bool = True,
        agent_settings: Mapping[str, str] = NO_SETTINGS,
        service_settings: ServiceSettings = NO_SERVICE_SETTINGS,
        forks: bool = True,
        connected: bool = True,
    ) -> "LocalMesh":
        """Start clusters, each with its mesh component. If that fails, remove them all.

        Args:
            connected: Connect every pair of clusters. For the rest, see :meth:`LocalCluster.up`.
        """
        mesh = cls()
        try:
            for name in names:
                cluster = LocalCluster.up(
                    name,
                    nodes=nodes,
                    replicas=replicas,
                    secure=secure,
                    agent_settings=agent_settings,
                    service_settings=service_settings,
                    can_mesh=True,
                    beside=mesh.clusters[0] if mesh.clusters else None,
                    forks=forks,
                )
                mesh.clusters.append(cluster)
                cluster.start_mesh()
            if connected:
                mesh.connect_all()
        except BaseException:
            mesh.down()
            raise
        return mesh

    def connect_all(self, *options: str) -> None:
        """Connect each cluster with each other one."""
        for one, other in combinations(self.clusters, 2):
            connect(one, other, *options)

    def down(self) -> None:
        """End all clusters and remove them."""
        while self.clusters:
            self.clusters.pop().down()
