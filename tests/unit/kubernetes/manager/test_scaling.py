"""Tests how many replicas the manager gives a Deployment."""

import msgspec
import pytest

from services.kubernetes.api.scheduling import Node
from services.kubernetes.manager.objects import COMPONENT_LABEL, MAX_REPLICAS_ANNOTATION, Deployment, Pod
from services.kubernetes.manager.scaling import wanted_replicas

METADATA = {"name": "x", "labels": {COMPONENT_LABEL: "server"}, "annotations": {MAX_REPLICAS_ANNOTATION: "4"}}


def node(name, *, taint="", effect="NoSchedule", ready="True", **labels):
    spec = {"taints": [{"key": taint, "effect": effect}] if taint else []}
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return msgspec.convert({"metadata": {"name": name, "labels": labels}, "spec": spec, "status": status}, Node)


NODES = [
    node("a", pool="x", size="1"),
    node("b", pool="x", size="2", ready="False"),
    node("c", size="3", taint="spot", effect="PreferNoSchedule"),
    node("cordoned", taint="node.kubernetes.io/unschedulable"),
    node("gpu", taint="gpu"),
    node("dead", ready="Unknown"),
]


def required(key, operator, *values):
    terms = [{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}]
    return {
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}
    }


@pytest.mark.parametrize(
    ("spec", "running_on", "replicas"),
    [
        ({}, [], 3),
        ({}, ["cordoned"], 4),
        ({}, ["dead"], 3),
        ({"tolerations": [{"key": "gpu"}]}, [], 4),
        ({"tolerations": [{"key": "gpu", "effect": "NoExecute"}]}, [], 3),
        ({"tolerations": [{"operator": "Exists"}]}, [], 4),
        ({"nodeSelector": {"pool": "x"}}, ["c"], 2),
        ({"nodeSelector": {"pool": "none"}}, [], 1),
        (required("pool", "Exists"), [], 2),
        (required("size", "NotIn", "1"), [], 2),
        (required("size", "Gt", "1"), [], 2),
    ],
)
def test_deployment_gets_one_replica_for_each_node_that_can_run_it(spec, running_on, replicas):
    deployment = msgspec.convert({"metadata": METADATA, "spec": {"template": {"spec": spec}}}, Deployment)
    pods = [msgspec.convert({"metadata": METADATA, "spec": {"nodeName": each}}, Pod) for each in running_on]
    assert wanted_replicas(deployment, NODES, pods) == replicas
