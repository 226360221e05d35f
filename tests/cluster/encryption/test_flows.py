"""Flows say whether their packets were encrypted."""

import json

import pytest

from laboratory.encryption import through_wireguard
from laboratory.pool import in_both_modes
from laboratory.wait import block_until
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.traffic import (
    lossless_traffic,
    lossy_traffic,
    no_clear_text,
    pods_on,
)

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)

DENY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: closed, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: closed}}, ingress: [{}]}
"""


def observe(policies, pod):
    run = policies.cilia("observe", "--pod", pod.name, "--last", "1000", "-o", "json")
    assert run.returncode == 0, run.stderr
    return [*map(json.loads, run.stdout.splitlines())]


def test_cross_node_flows_are_reported_encrypted_and_local_flows_are_not(encrypted, policies):
    client, far = pods_on(encrypted, "node1", "node2", app="observed")
    (near,) = pods_on(encrypted, "node1", app="local")
    with lossless_traffic(encrypted, client, far, near):
        block_until(lambda: len({flow["node"] for flow in observe(policies, far)}) == 2)
    assert {flow["encrypted"] for flow in observe(policies, far)} == {True}
    assert {flow["encrypted"] for flow in observe(policies, near)} == {False}


def test_drop_events_on_receiving_node_show_packet_was_encrypted(encrypted, policies):
    client, server = pods_on(encrypted, "node1", "node2", app="closed")
    policies.apply(DENY)
    with (
        no_clear_text(encrypted),
        through_wireguard(encrypted, "node1", "node2"),
        lossy_traffic((client, server), (server, client)),
    ):
        block_until(lambda: sum(flow["kind"] == "drop" for flow in observe(policies, server)) > 50)
    assert {flow["encrypted"] for flow in observe(policies, server)} == {True}
