"""Runs a sample of Kubernetes' policy test cases. ``python -m tests.cluster.kubernetes``
runs all.
"""

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from tests.cluster.kubernetes.conformance import ConformancePods
from tests.unit.model.policy.corpus import load

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
ALTERS_CLUSTER = True  # prefixes of its pods keep their identities for a while

EVERY = 23


async def test_sampled_network_policy_conformance_cases_pass(cluster: LocalCluster) -> None:
    stage = ConformancePods(cluster)
    for case in load("kubernetes-networkpolicy.json")["cases"][::EVERY]:
        for step in case["steps"]:
            stage.set(step)
            assert await stage.try_all(step) == [], case["description"]
