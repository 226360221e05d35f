"""Tests that a cluster follows another cluster's gateways, with real etcd, NATS and TLS."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from cilia.cli.commands.mesh.check import compare_clusters
from cilia.contracts.mesh_service import Counts
from cilia.store.kvstore import Txn
from cilia.store.replica.marks import Step, put_mark
from laboratory.wait import wait_until
from services.mesh.gateway.presence import claim_generation
from services.mesh.imports.follower import NO_HEARTBEAT
from tests.services.mesh.moving import Cluster

Pair = tuple[Cluster, Cluster]


@pytest.fixture
async def clusters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pair]:
    monkeypatch.setattr("services.mesh.imports.follower.MAX_BACKOFF_SECONDS", 0.3)
    async with AsyncExitStack() as stack:
        east, west = Cluster(stack, tmp_path / "east", 1), Cluster(stack, tmp_path / "west", 2)
        for own, other in ((east, west), (west, east)):
            await own.create()
            await own.connect(other)
            own.start(1)
        await east.imports(1)
        await west.imports(1)
        yield east, west


async def test_remote_cluster_follows_rolling_replacement_also_after_its_restart(clusters: Pair) -> None:
    east, west = clusters
    east.start(3)
    await west.reports(lambda remote: remote.gateways == (east.gateway(1), east.gateway(3)))
    findings = compare_clusters({each.name: await each.report() for each in clusters})
    assert not [each for each in findings if "export endpoint" in each.detail]
    await west.stop(1)
    await east.stop(1)
    west.start(4)  # east knows neither this gateway nor its node
    for each in clusters:
        await each.add_pod(2)
    await west.imports(1, 2)
    await east.imports(1, 2)


async def test_gateway_is_found_on_a_known_node_when_both_clusters_move_at_once(clusters: Pair) -> None:
    east, west = clusters
    for each in clusters:
        await each.stop(1)
    for each, node in ((east, 2), (west, 4)):
        each.start(node)
        await each.add_pod(2)
    await west.imports(1, 2)
    await east.imports(1, 2)


async def test_remote_cluster_leaves_a_replaced_etcd_and_keeps_its_rows_during_the_rebuild(clusters: Pair) -> None:
    east, west = clusters
    replaced, before, generation = east.etcd, await west.remote_pods(), await claim_generation(east.etcd, east.keys)
    history = await east.rebuild()
    assert await claim_generation(east.etcd, east.keys, now_ms=1) == generation + 1
    east.start(3)
    await west.reports(lambda remote: remote.gateways == (east.gateway(3),))
    await east.add_pod(9, replaced)
    await east.imports(1)
    await west.reports(lambda remote: (remote.age_seconds or 0) > 1)
    assert await west.remote_pods() == before

    await east.add_pod(1)
    await east.add_pod(2)
    await east.etcd.txn(Txn((), (put_mark(east.keys, "ipam", history, Step.IMPORTED),)))
    await west.stop(1)
    west.start(1, silent_seconds=0.5)
    await west.reports(lambda remote: remote.standing.reason == NO_HEARTBEAT)  # the backends are missing
    await east.publish_services(history)
    await west.imports(1, 2)

    await east.stop(3)
    await west.reports(lambda remote: "an etcd that was replaced" in remote.standing.reason)
    after = await west.remote_pods()
    assert (after.keys(), after[1]) == ({1, 2}, before[1])


async def test_rebuild_continues_without_the_pods_of_an_unreachable_cluster(clusters: Pair) -> None:
    east, west = clusters
    for each in clusters:
        await each.stop(1)
    await east.rebuild()
    east.start(3, rebuild_wait_seconds=0.1)

    async def is_read() -> bool:
        return (await east.marks()).has(Step.READ, "cluster/west")

    await wait_until(is_read)
    assert (await east.report()).remotes[0].counts == Counts(nodes=2, identities=1)
    west.start(1)
    await east.imports(1)
