"""The conversion of Cilium's Helm values."""

import pytest

from cilia.manifests.texts import read_documents
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.convert import convert
from cilia.migration.values.given import Installation

EVERYTHING = """
MTU: 9000
bgpControlPlane: {enabled: true, secretsNamespace: {name: bgp}}
bpf: {autoMount: {enabled: false}, hostLegacyRouting: true, mapDynamicSizeRatio: 0.005, root: /run/bpf}
cluster: {name: west, id: "7"}
cni: {binPath: /var/cni/bin, confPath: /var/cni/net.d}
debug: {enabled: true}
devices: eth+ bond0
dnsProxy: {dnsRejectResponseCode: nameError, minTtl: 3600, idleConnectionGracePeriod: 1m}
enableIPv6Masquerade: false
encryption: {enabled: true, type: wireguard, nodeEncryption: true, strictMode: {cidr: 10.0.0.0/8}}
endpointHealthChecking: {enabled: false}
clusterHealthPort: 4250
gatewayAPI: {enabled: true, xffNumTrustedHops: 1, gatewayClass: {create: true}}
ingressController: {enabled: true, defaultSecretName: all, service: {loadBalancerIP: 192.0.2.7, labels: {a: b}}}
hubble:
  dropEventEmitter: {enabled: true}
  ui: {enabled: true}
  metrics: {enabled: ["flow:labelsContext=source_pod;sourceContext=app|ip", "dns:query;destinationContext=dns", icmp]}
  export:
    fileMaxBackups: 2
    static: {enabled: true, fieldMask: [time, l4], allowList: ['{"verdict":["DROPPED","ERROR"]}'], denyList: []}
ipam: {operator: {clusterPoolIPv4PodCIDRList: [10.1.0.0/16, 10.3.0.0/16], clusterPoolIPv4MaskSize: 26}}
ipv4NativeRoutingCIDR: 10.0.0.0/8
ipv6: {enabled: true}
k8sServiceHost: "2001:db8::1"
k8sServicePort: 6443
labels: "k8s:!job-name k8s:!build"
loadBalancer: {acceleration: native, dsrDispatch: geneve, mode: dsr, algorithm: maglev}
localRedirectPolicies: {addressMatcherCIDRs: [169.254.20.10/32]}
operator: {replicas: 1, unmanagedPodWatcher: {restart: true}}
policyCIDRMatchMode: nodes
endpointLockdownOnMapOverflow: true
prometheus: {port: 9090, serviceMonitor: {enabled: true, interval: 30s, labels: {release: main}}}
nodeSelector: {example.com/pool: ""}
podLabels: {team: net, k8s-app: cilium}
tolerations: [{key: a, operator: Exists}]
envoy: {podAnnotations: {example.com/a.b: c}, updateStrategy: {type: OnDelete}}
routingMode: native
tunnelPort: 4789
updateStrategy: {rollingUpdate: {maxUnavailable: 10%}}
"""
"""Values that use each counterpart in Cilia's chart."""


def converted(*layers: str, objects: str = "") -> Conversion:
    installation = Installation("values.yaml")
    for text in layers:
        installation.add(read_documents(text, "values.yaml")[0])
    return convert(installation, read_documents(objects, "objects.yaml"))


def test_helm_migration_converts_pod_and_service_monitor_values() -> None:
    found = converted(EVERYTHING).values
    agent = found["agent"]
    assert (agent["nodeSelector"], agent["podLabels"]) == ({"example.com/pool": ""}, {"team": "net"})
    assert agent["tolerations"] == [{"key": "a", "operator": "Exists"}]
    assert found["envoy"] == {"podAnnotations": {"example.com/a.b": "c"}, "updateStrategy": {"type": "OnDelete"}}
    assert found["prometheus"]["serviceMonitor"] == {"enabled": True, "interval": "30s", "labels": {"release": "main"}}
    findings = converted("{tolerations: all, podLabels: {a: 1}}").findings
    assert {findings[key].support for key in ("tolerations", "podLabels.a")} == {"unknown"}


def test_helm_migration_converts_address_routing_and_masquerading_values() -> None:
    result = converted(EVERYTHING)
    settings = result.values["agent"]["settings"]
    assert {each.support for each in result.findings.values()} == {"unchanged", "different"}
    assert result.values["ipam"] == {"mode": "pools", "ipv4": "10.1.0.0/16+10.3.0.0/16/26", "ipv6": "fd00::/104/120"}
    assert result.values["loadBalancer"] == {"mode": "dsr", "algorithm": "maglev"}
    assert result.values["apiServers"] == ["https://[2001:db8::1]:6443"]
    assert (settings["masquerade_exclude"], settings["uplinks"]) == (["10.0.0.0/8", "::/0"], ["eth+", "bond0"])
    assert (settings["native_fallback"], settings["balancer.dispatch"]) == ("routes", "tunnel")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "dnsProxy: {dnsRejectResponseCode: nameError, minTtl: 3600}",
            {"dns.denial": "nxdomain", "dns.grace_seconds": 3600},
        ),
        ("dnsProxy: {minTtl: 0, idleConnectionGracePeriod: 0s, proxyPort: 1}", {}),
        ("dnsProxy: {minTtl: 9999999}", {"dns.grace_seconds": 604_800}),
        ("extraConfig: {tofqdns-idle-connection-grace-period: 2m30s}", {"dns.grace_seconds": 150}),
        ("extraConfig: {tofqdns-dns-reject-response-code: refused}", {"dns.denial": "refused"}),
    ],
)
def test_helm_migration_converts_cilium_dns_proxy_options(text: str, expected: dict[str, object]) -> None:
    result = converted(text)
    assert {key: value for key, value in result.values["agent"]["settings"].items() if "dns." in key} == expected
    assert {each.support for each in result.findings.values()} <= {"unchanged", "different"}


@pytest.mark.parametrize("value", ["null", "-1", "[[1]]", "{a: b}", "'{}'", "true", "'${X}'", "é", "10.0.0.0/32"])
def test_helm_migration_report_covers_every_cilium_helm_key(value: str) -> None:
    for key in converted(EVERYTHING).installation.given:
        result = converted(EVERYTHING, f"{key}: {value}")
        assert result.installation.given.keys() <= result.findings.keys()
        assert "${" not in str(result.values)


@pytest.mark.parametrize(
    ("key", "value", "support", "detail"),
    [
        ("encryption.enabled", "true", "unsupported", "no ipsec"),
        ("encryption.enabled", "'false'", "unchanged", "false"),
        ("encryption.enabled", "${ON}", "unknown", "--var ON="),
        ("encryption.enabeld", "true", "unknown", "did you mean encryption.enabled?"),
        ("extraArgs", "[enable-wireguard]", "unknown", "must be flags"),
        ("extraConfig.enable-wireguard", "'true'", "different", "cilium_wg0 holds UDP 51871"),
        ("hubble.export.dynamic.enabled", "true", "unchanged", "hubbleExport.dynamic.enabled: true"),
        ("hubble.metrics.dynamic.enabled", "true", "unsupported", "no filters"),
        ("hubble.future", "1", "unknown", "does not know"),
        ("ipam.mode", "eni", "unsupported", "no mode eni"),
        ("MTU", "100", "unknown", "100: must be 576 to 65535"),
        ("policyEnforcementMode", "always", "unsupported", "cilia policy mode"),
    ],
)
def test_helm_migration_report_gives_support_level_source_and_detail_per_value(
    key: str, value: str, support: str, detail: str
) -> None:
    finding = converted(f"{key}: {value}").findings[key.removeprefix("extraConfig.")]
    assert (finding.support, finding.source) == (support, "values.yaml:1")
    assert detail in finding.detail


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (EVERYTHING, {"enabled": True, "nodeEncryption": True}),
        ("extraConfig: {enable-wireguard: 'true', encrypt-node: 'true'}", {"enabled": True, "nodeEncryption": True}),
        ("encryption: {enabled: true, type: ipsec}", {"enabled": True}),
        ("encryption: {enabled: false, type: wireguard, nodeEncryption: true}", None),
    ],
)
def test_helm_migration_keeps_encryption_enabled(text: str, expected: object) -> None:
    assert converted(text).values.get("encryption") == expected


def test_helm_migration_reports_unsupported_wireguard_options() -> None:
    options = "{persistentKeepalive: 25s, userspaceFallback: false, future: 1}"
    findings = converted(f"encryption: {{enabled: true, type: wireguard, wireguard: {options}}}").findings
    supports = [each.support for key, each in findings.items() if key.startswith("encryption.wireguard.")]
    assert supports == ["unsupported", "unchanged", "unknown"]


def test_helm_migration_reports_each_unsupported_hubble_metrics_option() -> None:
    lost = ["dns:ignoreAAAA", "tcp:sourceContext=ip", "icmp:labelsContext=source_ip", "drop:sourceEgressContext=pod"]
    given = ["policy:sourceContext=app|pod", "flows-to-world:port", *lost, "httpV2", "kafka:labelsContext=source_pod"]
    result = converted(f"hubble.metrics.enabled: {given}")
    assert {key: value for key, value in result.values["agent"]["settings"].items() if "flow" in key} == {
        "flow_metrics.source_context": ["app", "pod"],
        "flow_metrics.options": ["flows-to-world:port", "policy:match"],
    }
    detail = result.findings["hubble.metrics.enabled"].detail
    assert f"not exported: kafka; these options are not converted: {', '.join(lost)};" in detail


def test_migration_converts_hubble_export_from_helm_values_and_config_map() -> None:
    assert converted(EVERYTHING).values["hubbleExport"] == {
        "enabled": True,
        "filePath": "/var/run/cilium/hubble/events.log",
        "fileMaxBackups": 2,
        "allowList": ['{"verdict":["DROPPED","ERROR"]}'],
        "fieldMask": ["time", "l4"],
    }
    result = converted("extraConfig: {hubble-export-file-path: stdout, hubble-export-fieldmask: time IP}")
    assert result.values["hubbleExport"] == {"enabled": True, "filePath": "stdout", "fieldMask": ["time", "IP"]}


def test_helm_migration_leaves_hubble_export_disabled_if_filter_is_invalid() -> None:
    result = converted(EVERYTHING, "hubble.export.static.denyList: [{verdikt: [AUDIT]}]")
    assert result.values["hubbleExport"]["enabled"] is False
    assert "correct hubble.export.static.denyList" in result.findings["hubble.export.static.enabled"].detail


def test_helm_migration_report_omits_private_key() -> None:
    assert "c2VjcmV0" not in str(converted("{tls: {ca: {key: c2VjcmV0}}, other: c2VjcmV0}").findings)


def test_helm_migration_honours_null_and_extra_config_when_merging_values_files() -> None:
    values = converted("{cluster: {name: a}, extraConfig: {mtu: '1400'}}", "{cluster: null, MTU: 9000}").values
    assert (values["cluster"], values["agent"]["settings"]["mtu"]) == ("default", 1400)


def test_helm_migration_asks_for_unknown_cluster_cidr_instead_of_guessing() -> None:
    result = converted("ipam: {mode: kubernetes}")
    assert (result.values["ipam"], result.findings["ipam.ipv4"].support) == ({"mode": "kubernetes"}, "unknown")


def test_helm_migration_reads_default_pool_and_redirect_ips_from_cilium_resources() -> None:
    objects = """
{kind: CiliumPodIPPool, metadata: {name: default}, spec: {ipv4: {cidrs: [10.5.0.0/16], maskSize: 27}}}
---
{kind: CiliumLocalRedirectPolicy, spec: {redirectFrontend: {addressMatcher: {ip: 169.254.20.10}}}}
"""
    values = converted("ipam: {mode: multi-pool}", objects=objects).values
    assert values["ipam"]["ipv4"] == "10.5.0.0/16/27"
    assert values["services"]["loadbalancer"]["settings"]["redirect_networks"] == ["169.254.20.10/32"]


def test_helm_migration_reports_label_filters_that_it_cannot_fully_convert() -> None:
    settings = converted("labels: 'k8s:!run-[0-9]{1,3} !job'").values["services"]["identity"]["settings"]
    assert settings["labels"] == ["k8s:!run-[0-9]{1,3}", "!job"]
    assert "not a valid regular expression" in converted(r"labels: '!run-\pL'").findings["labels"].detail


@pytest.mark.parametrize(
    "text",
    ["endpointLockdownOnMapOverflow: true", "extraConfig: {enable-endpoint-lockdown-on-policy-overflow: 'true'}"],
)
def test_helm_migration_converts_lockdown_on_policy_map_overflow_option(text: str) -> None:
    assert converted(text).values["endpointLockdownOnMapOverflow"] is True


@pytest.mark.parametrize("text", ["policyDenyResponse: icmp", "extraConfig: {policy-deny-response: icmp}"])
def test_helm_migration_converts_policy_deny_response(text: str) -> None:
    assert converted(text).values["policyDenyResponse"] == "icmp"


def test_helm_migration_keeps_http_path_normalisation_disabled() -> None:
    assert converted("extraConfig: {http-normalize-path: 'false'}").values["envoy"] == {"httpNormalizePath": False}


@pytest.mark.parametrize(
    ("watcher", "expected"),
    [
        ("{restart: true}", (True, "k8s-app=kube-dns", 15)),
        ("{selector: '', intervalSeconds: 1m}", (True, "", 60)),
        ("{selector: app=web, intervalSeconds: 5}", (True, "app=web", 5)),
        *((off, ()) for off in ("{}", "{restart: false}", "{intervalSeconds: 0}", "{selector: a b}", "{restart: x}")),
    ],
)
def test_helm_migration_restarts_only_the_unmanaged_pods_that_cilium_would(watcher: str, expected: object) -> None:
    found = converted(f"operator: {{unmanagedPodWatcher: {watcher}}}").values
    assert tuple(found.get("unmanagedPods", {}).values()) == expected
