"""Tests which ReplicaSets the manager corrects."""

import msgspec
import pytest

from services.kubernetes.manager.objects import COMPONENT_LABEL, MAX_REPLICAS_ANNOTATION, Deployment, ReplicaSet
from services.kubernetes.manager.scaling import DESIRED_REPLICAS, find_stalled


def described(kind, name, replicas, annotations, component="server"):
    metadata = {"name": name, "labels": {COMPONENT_LABEL: component}, "annotations": annotations}
    return msgspec.convert({"metadata": metadata, "spec": {"replicas": replicas, "template": {"spec": {}}}}, kind)


@pytest.mark.parametrize(
    ("limit", "sizes", "stalled"),
    [
        ("3", {"old": (0, "1"), "new": (1, "2")}, "new"),
        ("3", {"old": (1, "2"), "new": (0, "2")}, "old"),
        ("3", {"old": (0, "2"), "new": (1, "1")}, None),
        ("3", {"old": (1, "2"), "new": (1, "2")}, None),
        ("3", {"new": (2, "2")}, None),
        ("3", {}, None),
        ("", {"new": (1, "2")}, None),
    ],
)
def test_only_the_sole_active_replica_set_with_the_right_size_and_a_stale_annotation_is_stalled(limit, sizes, stalled):
    deployment = described(Deployment, "cilia-server", 1, {MAX_REPLICAS_ANNOTATION: limit})
    sets = [described(ReplicaSet, name, size, {DESIRED_REPLICAS: noted}) for name, (size, noted) in sizes.items()]
    found = find_stalled(deployment, [*sets, described(ReplicaSet, "other", 1, {DESIRED_REPLICAS: "2"}, "ipam")])
    assert (found and found.metadata.name) == stalled
