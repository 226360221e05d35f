"""A setting that changes which traffic passes is converted, or fails the check."""

import json

import pytest

from cilia.migration.values.flags import HELM_KEYS
from tests.unit.cli.commands.test_migrate_check import Check, failing, manifest
from tests.unit.cli.commands.test_migrate_values import converted

PLAIN = "kubeProxyReplacement: true\n"
SERVICES = ("s3", "ecr", "sts", "sqs", "sns", "kms", "logs", "ec2", "rds", "dynamodb", "lambda", "ssm")


def policy(rules: str, name: str = "a", labels: str = "") -> str:
    text = manifest("CiliumNetworkPolicy", f"{{endpointSelector: {{matchLabels: {{{labels}}}}}, {rules}}}")
    return text.replace("{name: a}", f"{{name: {name}, namespace: shop}}", 1)


def names(*patterns: str) -> str:
    return f"egress: [{{toFQDNs: {[{'matchPattern': each} for each in patterns]}}}]"


@pytest.mark.parametrize(
    "text",
    [
        "policyAuditMode: true",
        "bpf: {vlanBypass: [10]}",
        "policyEnforcementMode: always",
        "daemon: {enableSourceIPVerification: false}",
        "extraConfig: {enable-source-ip-verification: 'false'}",
        "extraArgs: [--allow-localhost, policy]",
        "extraEnv: [{name: CILIUM_POLICY_AUDIT_MODE, value: 'true'}]",
        "k8sNetworkPolicy: {enabled: false}",
        "enableNonDefaultDenyPolicies: false",
        "nodePort: {enabled: false, addresses: [192.0.2.0/24]}",
        "envoy: {enabled: false, xffNumTrustedHopsL7PolicyIngress: 1}",
        "egressMasqueradeInterfaces: eth0",
        "clustermesh: {useAPIServer: true}",
        "hubble: {metrics: {dynamic: {enabled: true}}}",
        "gatewayAPI: {enabled: true, hostNetwork: {enabled: true}}",
        "ingressController: {enabled: true, service: {secureNodePort: 30443}}",
    ],
)
def test_lost_setting_is_unsupported(check: Check, text: str) -> None:
    report = check({"a.yaml": PLAIN + text})
    assert (len(failing(report)), report.findings[0].support) == (1, "unsupported")


@pytest.mark.parametrize("parent", ["daemon", "envoy", "tls", "dnsProxy", "clustermesh", "authentication", "operator"])
def test_new_option_in_a_known_group_is_unknown(parent: str) -> None:
    assert converted(f"{parent}: {{future: true}}").findings[f"{parent}.future"].support == "unknown"


def test_each_flag_of_ciliums_chart_is_classified() -> None:
    flags = dict.fromkeys((*HELM_KEYS, "hubble-export-file-path"), "true")
    findings = converted(json.dumps({"extraConfig": flags})).findings
    assert [key for key, each in findings.items() if "does not know" in each.detail] == []


def test_masquerade_agent_exempts_the_reserved_networks_only_without_a_configuration() -> None:
    def excluded(config: str = "{}", objects: str = "") -> list[str]:
        values = converted(f"ipMasqAgent: {{enabled: true, config: {config}}}", objects=objects).values
        return list(values["agent"]["settings"]["masquerade_exclude"])

    assert {"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16"} < set(excluded())
    assert excluded("{nonMasqueradeCIDRs: [10.1.0.0/16], masqLinkLocal: true}") == ["10.1.0.0/16"]
    config_map = "{kind: ConfigMap, metadata: {name: ip-masq-agent}, data: {config: '{}'}}"
    assert excluded(objects=config_map) == ["169.254.0.0/16"]


@pytest.mark.parametrize(("namespace", "shared"), [("shop", None), ("keys", ["keys"])])
def test_secrets_of_policies_are_permitted(check: Check, namespace: str, shared: object) -> None:
    tls = f"terminatingTLS: {{secret: {{name: login, namespace: {namespace}}}}}, rules: {{http: [{{}}]}}"
    text = policy(f"ingress: [{{toPorts: [{{ports: [{{port: '443', protocol: TCP}}], {tls}}}]}}]")
    (values,) = check({"a.yaml": f"{PLAIN}---\n{text}"}).values.values()
    assert values["policySecrets"] == [f"{namespace}/login"]
    assert values.get("services") == (shared and {"policy": {"settings": {"shared_secret_namespaces": shared}}})


@pytest.mark.parametrize(
    ("text", "switch"),
    [
        (manifest("CiliumL2AnnouncementPolicy", "{loadBalancerIPs: true}"), "l2announcements: {enabled: true}"),
        (policy("ingress: [{fromNodes: [{}]}]"), "nodeSelectorLabels: true"),
        (
            policy("ingress: [{fromEndpoints: [{}], authentication: {mode: required}}]"),
            "encryption: {enabled: true, type: wireguard}",
        ),
    ],
)
def test_object_fails_the_check_if_its_effect_depends_on_a_default(check: Check, text: str, switch: str) -> None:
    assert [len(failing(check({"a.yaml": text, "b.yaml": PLAIN + each}))) for each in ("", switch)] == [1, 0]


def test_twelve_patterns_with_two_wildcards_are_judged_as_apply_judges_them(
    check: Check, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {"a.yaml": policy(names(*(f"*{each}*.cloud.test" for each in SERVICES)))}
    assert not failing(check(files))
    monkeypatch.setattr("cilia.model.name_capacity.MAX_NODE_PATTERNS", 11)
    (finding,) = failing(check(files))
    assert "it is rejected: a node would need 12 name patterns" in finding


def test_policies_share_a_limit_only_if_they_select_the_same_pod(check: Check, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.model.name_capacity.MAX_NODE_PATTERNS", 1)
    assert not failing(check({f"{each}.yaml": policy(names(f"{each}.test"), each, f"{each}: x") for each in "ab"}))
    pod = "{kind: Pod, metadata: {namespace: shop, labels: {a: x, b: x}}, spec: {nodeName: n1, containers: [{}]}}"
    (finding,) = failing(check({"pod.yaml": pod}))
    assert "n1 would need 2 name patterns" in finding


def test_policy_with_too_many_http_listeners_is_rejected(check: Check, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.model.policy.engine.layer7.MAX_LISTENERS", 1)
    ports = [{"ports": [{"port": each, "protocol": "TCP"}], "rules": {"http": [{"path": f"/{each}"}]}} for each in "12"]
    (finding,) = failing(check({"a.yaml": policy(f"ingress: [{{fromEndpoints: [{{}}], toPorts: {ports}}}]")}))
    assert "combinations of port and HTTP" in finding


@pytest.mark.parametrize(("cidr", "user"), [("192.0.2.8/29", "pool a"), ("10.244.1.0/24", "pod pool ipam.ipv4")])
def test_pool_that_overlaps_another_range_is_rejected(check: Check, cidr: str, user: str) -> None:
    pool = manifest("CiliumLoadBalancerIPPool", "{blocks: [{cidr: %s}]}")
    files = {"a.yaml": pool % "192.0.2.0/24", "b.yaml": pool.replace("name: a", "name: b") % cidr, "c.yaml": PLAIN}
    (finding,) = failing(check(files))
    assert finding.endswith(user)
