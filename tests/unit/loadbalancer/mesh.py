"""Stores remote clusters' backends and status for loadbalancer tests, as the mesh
component would.
"""

from dataclasses import replace
from typing import Any

import pytest

from cilia.contracts.mesh import SharedBackend, Standing
from services.loadbalancer.tables import quota
from services.loadbalancer.tables.derivation import ChangedRows
from tests.unit.loadbalancer.world import KEYS, World

GLOBAL = {"service.cilium.io/global": "true"}
PORTS = (("tcp", 6, 8080),)


def key_of(cluster: str, address: str, of: str = "shop/web") -> str:
    return f"{KEYS.remote_backends}{cluster}/{of}/{address}"


def shrink_maps(monkeypatch: pytest.MonkeyPatch, backends: int) -> None:
    """Have the quota believe that a node's map of backends has so many entries."""
    frontends, usual, *others = vars(quota)["MAPS"]
    monkeypatch.setattr(quota, "MAPS", (frontends, replace(usual, max_entries=backends), *others))


class Mesh(World):
    def share(self, cluster: str, *addresses: str, of: str = "shop/web", **fields: Any) -> ChangedRows:
        rows = (SharedBackend(of, address, **{"ports": PORTS} | fields) for address in addresses)
        return self.write({key_of(cluster, row.address, of): row for row in rows})

    def withdraw(self, cluster: str, *addresses: str, of: str = "shop/web") -> ChangedRows:
        return self.write({key_of(cluster, address, of): None for address in addresses})

    def stand(self, cluster: str, **fields: Any) -> ChangedRows:
        return self.write({KEYS.standings + cluster: Standing(**fields)})
