"""Tests that policies generated from flows keep the allowed traffic, with few and
readable rules.
"""

from typing import Any

import pytest

from cilia.contracts.flows import PolicyVerdict, RecordedPeer
from cilia.contracts.labels import parse_labels
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.observed.flows import ObservedFlow
from cilia.model.policy.observed.proposal import (
    WorkloadFilter,
    can_express,
    collapse_prefixes,
    is_workload,
    make_policies,
)

TCP, UDP, ICMP, ICMPV6, GRE = 6, 17, 1, 58, 47
ALL = WorkloadFilter()
HOST = RecordedPeer(("reserved:host",))
WORLD = RecordedPeer(("reserved:world",))


def pod(app: str, *more: str, namespace: str = "shop", workload: str = "") -> RecordedPeer:
    labels = (f"k8s:app={app}", f"k8s:io.kubernetes.pod.namespace={namespace}", *more)
    return RecordedPeer(tuple(sorted(labels)), workload or f"{namespace}/{app}")


def outside(address: str) -> RecordedPeer:
    return RecordedPeer(("reserved:world",), address=address)


def flow(
    source: RecordedPeer,
    destination: RecordedPeer,
    port: int = 80,
    protocol: int = TCP,
    verdict: PolicyVerdict = PolicyVerdict.ALLOWED,
) -> ObservedFlow:
    return ObservedFlow(source, destination, Packet(protocol, port), verdict, 1, 1, 2)


def specs(*flows: ObservedFlow, wanted: WorkloadFilter = ALL, **options: Any) -> dict[str, dict[str, Any]]:
    """Return the proposed specs by the name of their policy."""
    found = make_policies(flows, wanted, **{"max_prefixes": 10, **options})
    return {each["metadata"]["name"]: each["spec"] for each in found}


def endpoints(app: str, **more: str) -> dict[str, Any]:
    return {"matchLabels": {"app": app, **more}}


def tcp(*ports: int) -> list[dict[str, Any]]:
    return [{"ports": [{"port": str(port), "protocol": "TCP"} for port in ports]}]


def test_allowed_flow_generates_egress_and_ingress_policy_rule_only() -> None:
    found = specs(flow(pod("web"), pod("db"), 5432))
    assert found["web"]["egress"] == [{"toEndpoints": [endpoints("db")], "toPorts": tcp(5432)}]
    assert found["db"]["ingress"] == [{"fromEndpoints": [endpoints("web")], "toPorts": tcp(5432)}]
    assert (found["web"]["ingress"], found["db"]["egress"]) == ([{}], [{}])
    assert found["db"]["endpointSelector"] == endpoints("db")


@pytest.mark.parametrize("verdict", [PolicyVerdict.DENIED, PolicyVerdict.AUDITED])
def test_flow_that_was_not_allowed_generates_no_policy_rule(verdict: PolicyVerdict) -> None:
    assert specs(flow(pod("web"), pod("db"), verdict=verdict)) == {}


def test_generated_selector_omits_replica_and_version_labels_by_default() -> None:
    one = pod("web", "k8s:pod-template-hash=1", "k8s:app.kubernetes.io/version=7")
    other = pod("web", "k8s:pod-template-hash=2", "k8s:app.kubernetes.io/version=8")
    flows = flow(one, pod("db")), flow(other, pod("db"))
    assert specs(*flows)["web"]["endpointSelector"] == endpoints("web")
    found = specs(*flows, every_label=True)
    assert {name: len(spec["endpointSelector"]["matchLabels"]) for name, spec in found.items()} == {
        "db": 1,
        "web": 3,
        "web-2": 3,
    }


def test_generated_selector_omits_namespace_and_named_port_labels() -> None:
    peer = pod(
        "web",
        "k8s:io.cilium.k8s.namespace.labels.team=a",
        "container:image=nginx",
    )
    assert specs(flow(peer, pod("db")))["web"]["endpointSelector"] == endpoints("web", **{"container:image": "nginx"})


def test_generated_cross_namespace_peer_selector_includes_namespace() -> None:
    found = specs(flow(pod("web", namespace="front"), pod("db")))
    assert found["db"]["ingress"][0]["fromEndpoints"] == [
        endpoints("web", **{"k8s:io.kubernetes.pod.namespace": "front"})
    ]


def test_peers_with_the_same_ports_share_one_generated_policy_rule() -> None:
    found = specs(flow(pod("web"), pod("db")), flow(pod("job"), pod("db")), flow(pod("job"), pod("db"), 81))
    assert found["db"]["ingress"] == [
        {"fromEndpoints": [endpoints("job")], "toPorts": tcp(80, 81)},
        {"fromEndpoints": [endpoints("web")], "toPorts": tcp(80)},
    ]


def test_generated_policy_splits_port_lists_into_groups_of_40() -> None:
    (rule,) = specs(*(flow(pod("web"), pod("db"), port) for port in range(1, 91)))["db"]["ingress"]
    assert [len(group["ports"]) for group in rule["toPorts"]] == [40, 40, 10]


def test_generated_policy_aggregates_ips_into_cidrs_or_world_if_too_many() -> None:
    flows = [flow(outside(f"192.0.2.{number}"), pod("web")) for number in (0, 1, 2, 3, 9)]
    assert specs(*flows)["web"]["ingress"][0]["fromCIDR"] == ["192.0.2.0/30", "192.0.2.9/32"]
    assert specs(*flows, max_prefixes=1)["web"]["ingress"][0]["fromEntities"] == ["world"]


def test_generated_policy_cidr_aggregation_is_exact_and_per_ip_family() -> None:
    assert list(map(str, collapse_prefixes(["10.0.0.1", "fd00::1", "10.0.0.0", "fd00::"]))) == [
        "10.0.0.0/31",
        "fd00::/127",
    ]
    assert collapse_prefixes([]) == []


def test_rule_is_generated_for_egress_to_host_but_not_ingress_from_host() -> None:
    assert specs(flow(HOST, pod("web")))["web"]["ingress"] == [{}]
    assert specs(flow(pod("web"), HOST))["web"]["egress"] == [{"toEntities": ["host"], "toPorts": tcp(80)}]
    assert specs(flow(pod("web"), WORLD))["web"]["egress"][0]["toEntities"] == ["world"]


def test_generated_policy_has_separate_rule_for_icmp() -> None:
    web, db = pod("web"), pod("db")
    found = specs(flow(web, db), flow(web, db, 8, ICMP), flow(web, db, 128, ICMPV6))
    assert [each.keys() - {"fromEndpoints"} for each in found["db"]["ingress"]] == [{"toPorts"}, {"icmps"}]
    assert found["db"]["ingress"][1]["icmps"] == [
        {"fields": [{"family": "IPv4", "type": 8}, {"family": "IPv6", "type": 128}]}
    ]


def test_generated_policy_uses_port_zero_for_protocol_without_ports() -> None:
    (rule,) = specs(flow(pod("a"), pod("b"), 0, GRE))["b"]["ingress"]
    assert rule["toPorts"] == [{"ports": [{"port": "0", "protocol": "GRE"}]}]


@pytest.mark.parametrize(
    ("packet", "expressible"),
    [
        (Packet(TCP, 80), True),
        (Packet(TCP, 0), False),
        (Packet(ICMP, 8), True),
        (Packet(ICMP, 0), False),
        (Packet(GRE, 0), True),
        (Packet(200, 0), False),
    ],
)
def test_policy_generation_skips_ports_and_protocols_that_rules_cannot_express(
    packet: Packet, expressible: bool
) -> None:
    assert can_express(packet) is expressible
    rules = specs(flow(pod("web"), pod("db"), packet.port, packet.protocol))["db"]["ingress"]
    assert (rules != [{}]) is expressible


@pytest.mark.parametrize(
    ("wanted", "names"),
    [
        (WorkloadFilter(namespace="shop"), {"web", "db"}),
        (WorkloadFilter(namespace="front"), {"gate"}),
        (WorkloadFilter(workload="shop/db"), {"db"}),
        (WorkloadFilter(labels=parse_labels(["k8s:app=web"])), {"web"}),
        (WorkloadFilter(namespace="front", workload="shop/db"), set()),
    ],
)
def test_policies_are_generated_only_for_selected_workloads(wanted: WorkloadFilter, names: set[str]) -> None:
    flows = flow(pod("web"), pod("db")), flow(pod("gate", namespace="front"), pod("web"))
    assert specs(*flows, wanted=wanted).keys() == names


def test_policy_generation_treats_only_namespaced_pods_as_workloads() -> None:
    assert is_workload(pod("web"))
    assert not any(map(is_workload, (HOST, WORLD, outside("192.0.2.1"), RecordedPeer(("k8s:app=web",)))))


def test_generated_policies_get_unique_names_derived_from_workloads() -> None:
    one, two = pod("a", workload="shop/My_App"), pod("b", workload="shop/my.app")
    elsewhere, nameless = pod("c", namespace="x", workload="x/my-app"), pod("d", workload="shop/___")
    found = make_policies([flow(one, two), flow(elsewhere, nameless)], ALL, max_prefixes=1)
    named = sorted((each["metadata"]["namespace"], each["metadata"]["name"]) for each in found)
    assert named == [("shop", "my-app"), ("shop", "my-app-2"), ("shop", "workload"), ("x", "my-app")]
