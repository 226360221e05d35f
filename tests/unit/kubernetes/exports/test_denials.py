"""Tests the text of Kubernetes Events about denied flows."""

import pytest
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.ids import NodeName
from services.kubernetes.exports.denials import Denials, describe

DENIED = Flow(
    1,
    NodeName("node1"),
    FlowKind.DROP,
    FlowVerdict.DROPPED,
    "tcp",
    "10.0.0.5",
    "10.0.0.6",
    destination_port=80,
    source_endpoint="shop/client",
    destination_endpoint="shop/web",
    direction=Direction.INGRESS,
    reason="policy-denied",
)
DEFAULT = "on tcp/80, no rule allows it"


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({}, f"ingress from pod client {DEFAULT}"),
        ({"direction": Direction.EGRESS}, f"egress to pod web {DEFAULT}"),
        (
            {"source_labels": ("k8s:io.cilium.k8s.policy.cluster=b",)},
            f"ingress from a pod in another cluster {DEFAULT}",
        ),
        ({"source_endpoint": "shop-secret/client"}, f"ingress from a pod in another namespace {DEFAULT}"),
        (
            {"direction": Direction.EGRESS, "destination_endpoint": "bank/vault"},
            f"egress to a pod in another namespace {DEFAULT}",
        ),
        ({"source_endpoint": "", "source_labels": ("reserved:world",)}, f"ingress from 10.0.0.5 {DEFAULT}"),
        (
            {"source_endpoint": "", "source_labels": ("reserved:pod",)},
            f"ingress from an address in the cluster {DEFAULT}",
        ),
        ({"policy": "CiliumNetworkPolicy/shop/closed"}, "ingress from pod client on tcp/80, by a deny rule of closed"),
        ({"policy": "CiliumClusterwideNetworkPolicy//secret"}, "ingress from pod client on tcp/80, by a deny rule"),
    ],
)
def test_denied_flow_kubernetes_event_hides_names_and_ips_of_other_namespaces(
    fields: dict[str, object], words: str
) -> None:
    assert describe(replace(DENIED, **fields)) == words


def test_denied_flow_kubernetes_event_names_most_frequent_flows() -> None:
    denials = Denials()
    for port in (1, 2, 3, 4, 5, 5):
        denials.add(replace(DENIED, destination_port=port))
    ((pod, message),) = denials.messages()
    assert pod == "shop/web"
    assert message.startswith("Policy denied ingress from pod client on tcp/5, no rule allows it (2x); ingress")
    assert message.endswith("on tcp/2, no rule allows it (1x); 2 more")


def test_kubernetes_events_are_sent_round_robin_across_namespaces() -> None:
    denials = Denials()
    for pod in ("loud/a", "loud/b", "loud/c", "quiet/a"):
        denials.add(replace(DENIED, destination_endpoint=pod))
    assert [pod for pod, _ in denials.messages()] == ["loud/a", "quiet/a", "loud/b", "loud/c"]
