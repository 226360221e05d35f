"""The check of Gateways, routes and Ingresses, and the conversion of their Helm values."""

from pathlib import Path

import pytest

from tests.unit.cli.commands.test_migrate_check import Check, failing, manifest
from tests.unit.cli.commands.test_migrate_values import converted

MIGRATED = Path(__file__).parents[2] / "gateway/cluster/migrated"
VERSION = "gateway.networking.k8s.io/v1"
FILES = {
    "values.yaml": "{kubeProxyReplacement: true, gatewayAPI: {enabled: true}, ingressController: {enabled: true}}",
    "gateway.yaml": manifest(
        "Gateway", "{gatewayClassName: cilium, listeners: [{name: a, port: 80, protocol: HTTP}]}", VERSION
    ),
    "route.yaml": manifest(
        "HTTPRoute", "{parentRefs: [{name: a}], rules: [{backendRefs: [{name: a, port: 80}]}]}", VERSION
    ),
    "service.yaml": manifest("Service", "{ports: [{port: 80}]}", "v1"),
    "ingress.yaml": manifest(
        "Ingress",
        "{ingressClassName: cilium, defaultBackend: {service: {name: a, port: {number: 80}}}}",
        "networking.k8s.io/v1",
    ),
}
ON_NODE_PORTS = "{ingress.cilium.io/loadbalancer-mode: dedicated, ingress.cilium.io/service-type: NodePort}"
FAULTS = [
    (
        "gateway.yaml",
        "listeners",
        "infrastructure: {annotations: {lbipam.cilium.io/sharing-key: a}}, listeners",
        "cannot share",
    ),
    ("ingress.yaml", "metadata: {", f"metadata: {{annotations: {ON_NODE_PORTS}, ", "serve its NodePorts"),
    ("route.yaml", "port: 80", "port: 81", "has no TCP port 81"),
    ("route.yaml", "port: 80", "port: 80, namespace: b", "RefNotPermitted"),
    ("route.yaml", "name: a, port", "name: b, port", "the Service default/b, was not found"),
    ("route.yaml", "rules:", "hostnames: ['${HOST}'], rules:", "--var HOST="),
    (
        "route.yaml",
        "[{back",
        "[{filters: [{type: ExtensionRef, extensionRef: {group: a, kind: A, name: a}}], back",
        "ExtensionRef",
    ),
    ("gateway.yaml", "HTTP}", "HTTP}, {name: b, port: 1, protocol: SCTP}", "listener b: UnsupportedProtocol"),
    (
        "gateway.yaml",
        "listeners",
        "infrastructure: {annotations: {service.cilium.io/node: a}}, listeners",
        "service.cilium.io/node",
    ),
    (
        "ingress.yaml",
        "{name: a}",
        "{name: a, annotations: {ingress.cilium.io/host-listener-port: '1'}}",
        "host-listener-port",
    ),
]


def test_supported_gateway_route_and_ingress_are_unchanged(check: Check) -> None:
    generated = manifest("CiliumEnvoyConfig", "{}").replace("name: a", "name: a, ownerReferences: [{kind: Gateway}]")
    report = check(FILES | {"generated.yaml": generated})
    assert not failing(report)
    assert {"Gateway a", "HTTPRoute a", "Ingress a"} < {each.subject for each in report.findings}


@pytest.mark.parametrize(("name", "old", "new", "reason"), FAULTS)
def test_fault_fails_the_check_only_in_ciliums_class(check: Check, name: str, old: str, new: str, reason: str) -> None:
    files = FILES | {name: FILES[name].replace(old, new)}
    assert reason in " ".join(failing(check(files)))
    assert not failing(check({each: text.replace("Name: cilium", "Name: other") for each, text in files.items()}))


@pytest.mark.parametrize(("parent", "reason"), [("name: b", "not found"), ("name: a, kind: Service", "service mesh")])
def test_route_without_a_gateway_fails_the_check(check: Check, parent: str, reason: str) -> None:
    (finding,) = failing(check(FILES | {"route.yaml": FILES["route.yaml"].replace("[{name: a}]", f"[{{{parent}}}]")}))
    assert reason in finding


def test_gateway_options_and_the_address_of_the_shared_ingress_are_converted() -> None:
    values = converted(
        "extraConfig: {enable-gateway-api: 'true', gateway-api-xff-num-trusted-hops: '2'}",
        "ingressController: {enabled: true, loadbalancerMode: shared, service: {loadBalancerIP: 192.0.2.7}}",
    ).values
    service = {"namespace": "kube-system", "annotations": {"lbipam.cilium.io/ips": "192.0.2.7"}}
    assert values["gatewayAPI"] == {"enabled": True, "xffNumTrustedHops": 2}
    assert values["ingressController"] == {"enabled": True, "loadbalancerMode": "shared", "service": service}


@pytest.mark.parametrize("name", ["homelab", "platform", "ports"])
def test_clusters_of_the_traffic_test_pass_the_check(check: Check, name: str) -> None:
    report = check({"values.yaml": FILES["values.yaml"], "objects.yaml": (MIGRATED / f"{name}.yaml").read_text()})
    assert not failing(report)
    assert {"Gateway", "HTTPRoute"} < {each.subject.split()[0] for each in report.findings}


def test_policy_on_the_ports_of_a_gateway_works_differently(check: Check) -> None:
    spec = "{endpointSelector: {matchLabels: {'reserved:ingress': ''}}, ingress: [{toPorts: [{ports: [{port: '1'}]}]}]}"
    report = check(FILES | {"policy.yaml": manifest("CiliumClusterwideNetworkPolicy", spec)})
    (finding,) = (each for each in report.findings if each.source.startswith("policy.yaml"))
    assert (finding.support, "its listeners" in finding.detail) == ("different", True)


@pytest.mark.parametrize(("label", "count"), [("kubernetes.io/os: linux", 0), ("rack: a", 2)])
def test_gateways_fail_the_check_if_only_some_nodes_announce(check: Check, label: str, count: int) -> None:
    spec = f"{{loadBalancerIPs: true, nodeSelector: {{matchLabels: {{{label}}}}}}}"
    report = check(FILES | {"l2.yaml": manifest("CiliumL2AnnouncementPolicy", spec)})
    assert sum("gateways.nodeSelector" in each for each in failing(report)) == count


WEB = "toEndpoints: [{matchLabels: {app: web}}]"
GATEWAY = "toEntities: [ingress]"
PORT = "toPorts: [{ports: [{port: '%d', protocol: TCP}]}]"
HTTP = "toPorts: [{ports: [{port: '%d', protocol: TCP}], rules: {http: [{path: /a}]}}]"
BACKEND = {
    "service.yaml": manifest("Service", "{selector: {app: web}, ports: [{port: 80, targetPort: http}]}", "v1"),
    "pod.yaml": "{kind: Pod, metadata: {labels: {app: web, tier: a}}, "
    "spec: {containers: [{ports: [{name: http, containerPort: 8080}]}]}}",
}


@pytest.mark.parametrize(
    ("app", "policies", "reason"),
    [
        ("job", [f"egress: [{{{GATEWAY}}}]"], "a rule names the gateway"),
        (
            "job",
            ["egress: [{toServices: [{k8sService: {serviceName: cilium-gateway-a}}]}]"],
            "a rule names the gateway",
        ),
        ("job", ["egress: [{toEntities: [all]}]", "egressDeny: [{toEndpoints: [{matchLabels: {tier: a}}]}]"], ""),
        ("job", [f"egress: [{{{GATEWAY}}}]", "egressDeny: [{toEndpoints: [{matchLabels: {tier: a}}]}]"], ""),
        ("job", [f"egress: [{{{PORT % 80}}}]"], ""),
        ("job", ["egress: [{toEndpoints: [{matchLabels: {app: db}}]}]"], ""),
        ("job", [f"egress: [{{{WEB}, {PORT % 8080}}}]"], ""),
        ("job", [f"egress: [{{{WEB}, {HTTP % 8080}}}]"], "cannot apply its rule's conditions"),
        ("job", [f"egress: [{{{GATEWAY}}}, {{{WEB}, {HTTP % 8080}}}]"], "a rule names the gateway"),
        ("job", [f"egress: [{{{GATEWAY}}}]", f"egress: [{{{WEB}, {PORT % 8080}}}]"], ""),
        ("job", [f"egress: [{{{GATEWAY}}}, {{toServices: [{{k8sService: {{serviceName: a}}}}]}}]"], ""),
        ("job", ["egress: [{toEntities: [all]}], egressDeny: [{toEndpoints: [{matchLabels: {app: db}}]}]"], ""),
        ("job", [f"egress: [{{toEntities: [all]}}], egressDeny: [{{{WEB}}}, {{{GATEWAY}}}]"], ""),
        ("job", [f"egress: [{{{PORT % 443}}}, {{toEntities: [world]}}]"], ""),
        ("web", ["ingress: [{fromEndpoints: [{}]}]"], "admits the gateway"),
        ("web", ["ingress: [{fromEndpoints: [{}]}]", "ingress: [{fromEntities: [ingress]}]"], ""),
        ("web", ["ingress: [{fromEntities: [cluster]}]"], ""),
        ("web", ["ingress: [{fromEntities: [ingress]}], ingressDeny: [{fromEndpoints: [{}]}]"], "denies the gateway"),
    ],
)
def test_policy_fails_only_if_a_route_changes_its_verdict(
    check: Check, app: str, policies: list[str], reason: str
) -> None:
    files = FILES | BACKEND
    for index, rules in enumerate(policies):
        text = manifest("CiliumNetworkPolicy", f"{{endpointSelector: {{matchLabels: {{app: {app}}}}}, {rules}}}")
        files[f"p{index}.yaml"] = text.replace("{name: a}", f"{{name: p{index}}}")
    assert [reason in each for each in failing(check(files))] == [True] * bool(reason)


def test_http_rule_on_an_https_listener_fails_the_check(check: Check) -> None:
    spec = f"{{endpointSelector: {{matchLabels: {{'reserved:ingress': ''}}}}, ingress: [{{{HTTP % 80}}}]}}"
    assert not failing(check(FILES | {"policy.yaml": manifest("CiliumClusterwideNetworkPolicy", spec)}))
    secure = FILES["gateway.yaml"].replace("HTTP", "HTTPS, tls: {certificateRefs: [{name: a}]}")
    (finding,) = failing(check({"gateway.yaml": secure}))
    assert "blocks HTTPS on port 80" in finding
