"""Tests that offline verdicts tell the pods of one workload apart, as a cluster does."""

from laboratory.cluster_policies import ALL_ADDRESSES, cluster_policy, egress
from tests.unit.model.policy.simulate.test_verdicts import judge


def test_prefix_with_one_pod_of_a_workload_matches_only_that_pod() -> None:
    pods = [{"name": f"db-{each}", "labels": {"app": "db"}, "addresses": [f"10.0.0.{each}"]} for each in range(1, 4)]
    policy = cluster_policy("case", egress("Accept", {"networks": ["10.0.0.1/32"]}), egress("Deny", ALL_ADDRESSES))
    found = judge({"pods": pods, "policies": [policy]}, "--port", "80/TCP")
    assert [found["default/db-3", f"default/db-{each}"]["allowed"] for each in (1, 2)] == [True, False]
