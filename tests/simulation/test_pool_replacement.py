"""Running agents follow the replacement of an unused pool."""

import pytest

from laboratory.simulation.cluster import Cluster
from laboratory.simulation.world.acts import Acts
from laboratory.simulation.world.history import Act, parse
from laboratory.simulation.world.simulation import simulate


@pytest.mark.parametrize("seed", [1, 2])
def test_pods_get_addresses_of_replaced_ipam_pool_without_an_agent_restart(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    clusters: list[Cluster] = []

    async def replace_pool(acts: Acts) -> None:
        clusters.append(acts._cluster)
        acts._cluster.add_service("ipam", 3, pools=("default=172.20.0.0/16/24",))

    monkeypatch.setattr(Acts, "replace_pool", replace_pool, raising=False)
    pods = parse("0 pod node1 w0 a\n1 gone w0\n6 pod node1 w1 a\n6 pod node2 w2 b\n8 steady")
    assert not simulate(seed, [Act(3, "replace_pool", ()), *pods], heal_seconds=20).failure
    endpoints = [value for key, value in clusters[0].keys().items() if "/endpoints/" in key]
    assert [b'"172.20.' in each for each in endpoints] == [True, True]
