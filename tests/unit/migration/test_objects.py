"""Valid objects fail the check if Cilia would refuse them, or apply them to other traffic."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from cilia.model.allocation.entry_counts import MAPS
from tests.unit.cli.commands.test_migrate_check import Check, failing, manifest
from tests.unit.migration.test_settings import policy


def service(name: str, fields: str, annotations: str = "", port: int = 80) -> str:
    text = manifest("Service", f"{{ports: [{{port: {port}}}], {fields}}}", "v1")
    return text.replace("name: a", f"name: {name}, annotations: {{{annotations}}}")


def egress(peers: str) -> str:
    spec = f"{{podSelector: {{}}, policyTypes: [Egress], egress: [{{to: [{peers}]}}]}}"
    return manifest("NetworkPolicy", spec, "networking.k8s.io/v1")


VALUES = "{bpf: {vlanBypass: [0]}, localRedirectPolicy: true}"
POOL = manifest("CiliumLoadBalancerIPPool", "{blocks: [{cidr: 192.0.2.0/24}]}")
RANGE = manifest("ServiceCIDR", "{cidrs: [%s]}", "networking.k8s.io/v1")
FIXED = "type: LoadBalancer, loadBalancerIP: 192.0.2.1"
SHARED = "lbipam.cilium.io/sharing-key: a"
NODE = "{kind: Node, metadata: {name: n1}, status: {addresses: [{type: InternalIP, address: 192.0.2.9}]}}"
POD = "{kind: Pod, metadata: {labels: {a: b}}, spec: {hostNetwork: %s, containers: [{ports: [{hostPort: 53}]}]}}"
PORTS = "toPorts: [{port: '53', protocol: UDP}]"
REDIRECT = manifest(
    "CiliumLocalRedirectPolicy",
    f"{{redirectFrontend: {{addressMatcher: {{ip: 169.254.20.10, {PORTS}}}}}, "
    f"redirectBackend: {{localEndpointSelector: {{matchLabels: {{a: b}}}}, {PORTS}}}}}",
)
CASES = [
    ("no sharing key", [POOL, service("a", FIXED), service("b", FIXED, port=81)]),
    ("taken by Service default/a", [POOL, service("a", FIXED, SHARED), service("b", FIXED, SHARED)]),
    ("", [POOL, service("a", FIXED, SHARED), service("b", FIXED, SHARED, 81)]),
    ("", [POOL, *(service(each, "type: LoadBalancer") for each in "ab"), service("c", FIXED), service("c", FIXED)]),
    ("", [service("a", FIXED), service("b", "ipFamilies: [IPv6]"), service("c", "clusterIP: None")]),
    ("taken by Service default/a", [service(each, "externalIPs: [192.0.2.9]") for each in "ab"]),
    ("belongs to node n1", [NODE, service("a", "externalIPs: [192.0.2.9]")]),
    ("Kubernetes ClusterIP range", [POOL, RANGE % "192.0.2.0/25"]),
    ("pod pool ipam.ipv4 overlaps", [RANGE % "10.244.0.0/20"]),
    (
        "overlaps pod pool",
        [manifest("CiliumPodIPPool", "{ipv4: {cidrs: [10.244.0.0/20], maskSize: 24}}", "cilium.io/v2alpha1")],
    ),
    ("already redirected", [REDIRECT, REDIRECT.replace("name: a", "name: b")]),
    ("", [REDIRECT, POD % "true"]),
    ("opens the hostPort", [REDIRECT, POD % "false"]),
    ("allows pods in 10.244.0.0/16", [egress("{ipBlock: {cidr: 0.0.0.0/0}}")]),
    ("", [egress("{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}")]),
    ("", [egress("{ipBlock: {cidr: 0.0.0.0/0}}, {namespaceSelector: {}}")]),
    ("allows the node", [NODE, egress("{ipBlock: {cidr: 192.0.2.0/24}}")]),
    ("ICMP type 0", [policy("egressDeny: [{icmps: [{fields: [{type: 0}]}]}]")]),
    ("", [policy("egress: [{icmps: [{fields: [{type: EchoReply, family: IPv6}]}]}]")]),
]


@pytest.mark.parametrize(("reason", "objects"), CASES)
def test_objects_are_judged_together(check: Check, reason: str, objects: list[str]) -> None:
    found = failing(check({"a.yaml": "\n---\n".join(objects), "cilium/values.yaml": VALUES}))
    assert [reason in each for each in found] == [True] * bool(reason), found


def test_backends_must_fit_into_the_service_maps(check: Check, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.migration.conflicts.MAPS", [replace(each, max_entries=8) for each in MAPS])
    pods = "\n---\n".join([POD % "true"] * 4)
    assert not failing(check({"a.yaml": service("a", "selector: {a: b}"), "b.yaml": pods}))
    assert "holds only 8" in failing(check({"c.yaml": pods}))[0]


def test_entries_must_fit_into_the_policy_map(check: Check, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.migration.report.PolicyLimit", SimpleNamespace(ENTRIES=20))
    cidrs = [f"192.0.2.{each}/32" for each in range(1, 60, 2)]
    assert not failing(check({"a.yaml": policy(f"egress: [{{toCIDR: {cidrs[:2]}}}]")}))
    (finding,) = failing(check({"a.yaml": policy(f"egress: [{{toCIDR: {cidrs}}}]")}))
    assert "the map holds 20" in finding


def test_health_port_is_missed_only_by_an_external_load_balancer(check: Check) -> None:
    files = {"cilium/values.yaml": "kubeProxyReplacementHealthzBindAddr: ':10256'", "a.yaml": service("a", FIXED)}
    assert "probe agent.port" in failing(check(files))[0]
    assert not failing(check({"pool.yaml": POOL}))


def test_filter_of_node_labels_is_missed_only_by_a_rule_for_nodes(check: Check) -> None:
    assert not failing(check({"cilium/values.yaml": "{nodeSelectorLabels: true, nodeLabels: rack}"}))
    assert "other labels" in failing(check({"a.yaml": policy("ingress: [{fromNodes: [{}]}]")}))[0]
