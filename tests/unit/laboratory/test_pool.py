"""Tests when the pool of test clusters reuses, discards or evicts a cluster."""

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.state import ClusterState
from laboratory import pool
from laboratory.pool import ClusterPool, Configuration


class FakeCluster(LocalCluster):
    """Cluster that only remembers whether it runs."""

    def __init__(self, name: str, configuration: Configuration) -> None:
        super().__init__(ClusterState(name, "", Layout(name).hub, "", ()))
        self.configuration = configuration
        self.fit = True
        self.runs = True

    def down(self) -> None:
        self.runs = False


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[FakeCluster]:
    monkeypatch.setattr(pool, "reset", lambda cluster: cluster.fit)
    return []


@pytest.fixture
def clusters(started: list[FakeCluster]) -> ClusterPool:
    def start(name: str, configuration: Configuration) -> LocalCluster:
        started.append(FakeCluster(name, configuration))
        return started[-1]

    return ClusterPool(start)


ONE, TWO, THREE = (Configuration(nodes=number) for number in (1, 2, 3))


def lend(clusters: ClusterPool, *configurations: Configuration, alters_cluster: bool = False) -> None:
    for configuration in configurations:
        with clusters.lend(configuration, alters_cluster=alters_cluster):
            pass


def test_cluster_fixture_is_reused_for_same_configuration(clusters: ClusterPool, started: list[FakeCluster]) -> None:
    lend(clusters, ONE, ONE, TWO, TWO)
    assert [each.configuration for each in started] == [ONE, TWO]


def test_deliberately_altered_cluster_fixture_is_stopped_after_use(
    clusters: ClusterPool, started: list[FakeCluster]
) -> None:
    lend(clusters, ONE)
    lend(clusters, ONE, alters_cluster=True)
    assert [each.runs for each in started] == [False]
    lend(clusters, ONE)
    assert [each.runs for each in started] == [False, True]


def test_dirty_cluster_fixture_is_not_reused(clusters: ClusterPool, started: list[FakeCluster]) -> None:
    with clusters.lend(ONE):
        started[0].fit = False
    lend(clusters, ONE)
    assert [each.runs for each in started] == [False, True]


def test_cluster_fixture_is_not_reused_after_test_failure(clusters: ClusterPool, started: list[FakeCluster]) -> None:
    with pytest.raises(KeyboardInterrupt), clusters.lend(ONE):
        raise KeyboardInterrupt
    assert [each.runs for each in started] == [False]


def test_full_fixture_pool_evicts_a_cluster_for_new_configuration(
    clusters: ClusterPool, started: list[FakeCluster]
) -> None:
    lend(clusters, ONE, TWO, THREE)
    assert [each.runs for each in started] == [False, False, True]


def test_closing_fixture_pool_stops_all_test_clusters(clusters: ClusterPool, started: list[FakeCluster]) -> None:
    lend(clusters, ONE, TWO)
    clusters.close()
    assert not any(each.runs for each in started)
