"""Backends that come and go under load, also while the control plane dies or hangs."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.services import BACKENDS, SERVICES, BackendState
from laboratory.balancing.clients import REFUSED, outcome
from laboratory.balancing.load import repeating, under_load
from laboratory.balancing.manifests import endpoint_slices
from laboratory.balancing.site import Site
from laboratory.wait import block_until
from tests.cluster.balancing.churn import MODES, Churn
from tests.cluster.balancing.flows import expect

pytestmark = pytest.mark.cluster

CONNECTIONS = 100_000
FLOWS_OF_AN_OUTAGE = 600
VICTIMS = {
    "loadbalancer": ("service/loadbalancer-1",),
    "entry agent": ("agent/node1",),
    "other agents": ("agent/node2", "agent/node3"),
    "nats": ("nats",),
    "etcd": ("etcd",),
    "all": ("etcd", "nats", "service/loadbalancer-1", "agent/node1"),
}
FAULTS = [(victim, fault) for fault in ("frozen", "killed") for victim in VICTIMS]


@pytest.fixture
def churn(site: Site) -> Iterator[Churn]:
    with closing(Churn(site)) as made:
        yield made


@contextmanager
def outage(cluster: LocalCluster, processes: tuple[str, ...], fault: str) -> Iterator[None]:
    for name in processes:
        (cluster.kill if fault == "killed" else cluster.freeze)(name)
    try:
        yield
    finally:
        for name in processes:
            if fault == "killed":
                cluster.start(name, wait=False)
            else:
                cluster.thaw(name)
        block_until(lambda: not any(cluster.problems().values()))


def test_all_backends_are_replaced_under_load_without_an_error(site: Site) -> None:
    old = [site.add_backend(pod.node, f"old-{pod.node}", "rolled") for pod in site.web]
    rows = [site.expose(mode, {"forwarding-mode": mode}, selector={"app": "rolled"}) for mode in MODES]
    with under_load([way for row in rows for way in site.ways(row)]) as load:
        block_until(lambda: len(load.answered) == len(old) or load.failures)
        for pod in old:
            new = site.add_backend(pod.node, f"new-{pod.node}", "starting")
            new.relabel({"app": "rolled"})  # once it listens
            block_until(lambda: new.name in load.answered or load.failures)  # noqa: B023 - called at once
            for mode in MODES:
                site.services.mark(f"shop/{mode}", pod.endpoint.name, BackendState.TERMINATING)
            load.wait_for_more(0)
            site.remove(pod)
        load.wait_for_more(200)
    assert len(load.answered) == 2 * len(old)


@pytest.mark.parametrize(("victim", "fault"), FAULTS)
def test_fault_during_backend_churn_loses_no_flow_or_update(site: Site, churn: Churn, victim: str, fault: str) -> None:
    with under_load(churn.ways) as load, repeating(lambda: churn.step(load), 0) as churning:
        block_until(lambda: churn.steps or churning.done())
        with outage(site.cluster, VICTIMS[victim], fault):
            before = churn.steps
            load.wait_for_more(FLOWS_OF_AN_OUTAGE)
            assert churn.steps <= before + 1, "changes were acknowledged that can't be in force"
        block_until(lambda: churn.steps >= before + 3 or churning.done())
    for name, row in site.services.read(SERVICES).items():
        former = churn.rows.pop(name)
        assert (row.id, site.ways(row)) == (former.id, site.ways(former))
    assert not churn.rows
    listed = {address for pod in (churn.steady, churn.ring[0], churn.ring[1]) for address in pod.addresses}
    assert {key.address for key in site.services.read(BACKENDS)} == listed


@pytest.mark.timeout(800)
def test_no_connection_fails_while_backends_churn(churn: Churn) -> None:
    with under_load([way for way in churn.ways if way.target.protocol == "tcp"], delay_seconds=0) as load:
        while (load.made < CONNECTIONS or churn.steps < 4) and not load.failures:
            churn.step(load)
    assert len(load.answered) == 4
    print(f"{load.made} connections during {churn.steps} changes")


@pytest.mark.parametrize("mode", MODES)
def test_new_backend_is_reachable_before_its_node_receives_update(site: Site, mode: str) -> None:
    ways, late = site.ways(site.expose("web", {"forwarding-mode": mode}, selector=None)), site.web[1]
    with outage(site.cluster, (f"agent/{late.node}",), "frozen"):
        site.services.store(*endpoint_slices("web", {address: {} for address in late.addresses}))
        block_until(lambda: all(outcome(*way) != REFUSED for way in ways if way.client is site.client))
        expect(ways, late.name)
