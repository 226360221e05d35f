"""A cluster-wide denial beside a rule for all pods, on real traffic."""

import json
import socket

import pytest

from laboratory.pool import Configuration, in_both_modes
from tests.cluster.test_first_packets import PORT, arrived, send

pytestmark = pytest.mark.cluster

CLUSTER_CONFIGS = in_both_modes(Configuration(nodes=3))
DENIAL = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: no-guests}
spec:
  endpointSelector: {}
  ingress: [{fromEndpoints: [{}]}]
  ingressDeny: [{fromEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: guests}}]}]
"""


async def test_clusterwide_deny_handles_new_identities_without_new_policy_map_entries(cluster, policies):
    def entries():
        return json.loads(policies.cilia("policy", "get", "--endpoint", "shop/node2", "-o", "json").stdout)["rules"]

    servers = [cluster.pod(node, "shop", node, {"app": node}) for node in ("node1", "node2", "node3")]
    for server in servers:
        server.listen(PORT, socket.SOCK_DGRAM)
    policies.apply(DENIAL)
    for number in range(3):
        send(cluster.pod("node1", "guests", f"guest-{number}", {"number": str(number)}), servers, b"guest")
    before, words = entries(), {b"%d" % number for number in range(20)}
    for count, word in enumerate(words):
        if count == 10:
            cluster.restart("agent/node2")
        send(cluster.pod("node1", "shop", f"client-{count}", {"number": str(count)}), servers, word)
    assert [await arrived(server, words) for server in servers] == [words] * 3
    assert entries() == before
    assert "shared set" in policies.cilia("policy", "get", "--endpoint", "shop/node2").stdout
