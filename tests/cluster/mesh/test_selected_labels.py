"""Tests a selector on a label that a remote cluster's identities normally omit."""

import pytest

from cilia.contracts.labels import CLUSTER
from tests.cluster.mesh.matrix import check
from tests.cluster.mesh.rules import in_shop, pods
from tests.cluster.mesh.stage import MeshFixture

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
POD_NAME = "statefulset.kubernetes.io/pod-name"


def test_allow_rule_by_pod_name_admits_one_pod_of_a_remote_cluster(stage: MeshFixture) -> None:
    allowed, _ = (stage.b.add("node1", name, {"app": "set", POD_NAME: name}) for name in ("set-0", "set-1"))
    stage.converge()
    peer = {"matchLabels": {CLUSTER: stage.b.name, POD_NAME: "set-0"}}
    stage.a.apply(in_shop("case", pods("web"), ingress=[{"fromEndpoints": [peer]}]))
    check(stage, lambda each: each.target.pod is not stage.a.web or each.source.pod is allowed)
