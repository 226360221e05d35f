"""Runs a sample of the policy scenarios. ``python -m tests.cluster.scenarios`` runs all."""

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.pool import Configuration
from tests.cluster.scenarios.stage import ClusterFixture
from tests.cluster.scenarios.table import SCENARIOS, Scenario

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

EVERY = 5
CLUSTER_CONFIG = Configuration(nodes=2, external_host=True)


@pytest.fixture(scope="module")
def stage(shared_cluster: LocalCluster) -> ClusterFixture:
    return ClusterFixture(shared_cluster)


@pytest.mark.parametrize("scenario", SCENARIOS[::EVERY], ids=lambda scenario: scenario.name)
async def test_policy_scenario_gives_expected_verdicts(stage: ClusterFixture, scenario: Scenario) -> None:
    assert await stage.play(scenario) == []
