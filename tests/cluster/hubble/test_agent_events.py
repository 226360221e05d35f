"""Policy changes in Hubble's agent events, from the hubble component and from an agent's socket."""

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.hubble_client import HubbleClient, open_client
from tests.cluster.commands.shell import Shell

pytestmark = pytest.mark.cluster
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {namespace: shop, name: db}
specs:
- {endpointSelector: {matchLabels: {app: db}}, ingress: [{}]}
- {endpointSelector: {matchLabels: {app: db}}, egress: [{}]}
"""
LABELS = [
    "k8s:io.cilium.k8s.policy.derived-from=CiliumNetworkPolicy",
    "k8s:io.cilium.k8s.policy.name=db",
    "k8s:io.cilium.k8s.policy.namespace=shop",
]


@pytest.mark.usefixtures("web")
async def test_hubble_agent_event_for_policy_change_has_labels_and_rule_count(
    cluster: LocalCluster, cilia: Shell, hubble: HubbleClient
) -> None:
    path = cluster.layout.directory / "events.api.sock"
    cluster.restart("agent/node2", settings={"hubble-socket": path.name})
    cluster.pod("node2", "shop", "db", {"app": "db"})
    applied = cilia("apply -f - --wait -o json", POLICY).json["revision"]
    deleted = cilia("policy delete shop/db --wait -o json").json["revision"]
    expected = [
        {"type": kind, "policy_update": {"labels": labels, "revision": str(revision), "rule_count": "2"}}
        for kind, labels, revision in (
            ("POLICY_UPDATED", LABELS, applied),
            ("POLICY_DELETED", ["cilium.io/resource=cnp/shop/db", *LABELS], deleted),
        )
    ]
    async with open_client(f"unix:{path}") as agent:
        for client in (hubble, agent):
            events = [each["agent_event"] for each in await client.ask("GetAgentEvents", number=999)]
            assert [each for each in events if "labels" in each.get("policy_update", {})] == expected
