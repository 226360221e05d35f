"""``cilia migrate check`` on files: the examples, the layouts of repositories, and bad input."""

import json
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
import yaml

from cilia.cli.commands.cli import main
from cilia.contracts.migration import MigrationReport, Support
from cilia.runtime.files.resources import EXAMPLES
from services.kubernetes.imports.services import read_service

Check = Callable[..., MigrationReport]
FAILING = {
    "argo-l2": [],
    "flux-bgp": [],
    "flux-l2": [],
    "ipv6-bgp": [],
    "kustomize-gateway": [
        "Gateway shop/edge: CiliumBGPClusterConfig edge announces it only from selected nodes that run it; "
        "place its pods there with gateways.nodeSelector and gateways.tolerations"
    ],
    "multi-pool": [],
}
RELEASE = "kind: HelmRelease\nspec: {chart: {spec: {chart: cilium}}, %s}"
LAYOUTS = {
    "wrapper chart": {"cni/values.yaml": "cilium: {MTU: 1400, routingMode: tunnel}"},
    "named file": {"cilium/values.yaml": "MTU: 1400"},
    "RKE2": {"a.yml": "kind: HelmChartConfig\nmetadata: {name: rke2-cilium}\nspec: {valuesContent: 'MTU: 1400'}"},
    "rendered": {"a.yaml": "kind: ConfigMap\nmetadata: {name: cilium-config}\ndata: {ipam: cluster-pool, mtu: '1400'}"},
    "Argo CD with two sources": {
        "a.yaml": "kind: Application\nspec: {sources: [{chart: cilium, helm: {valueFiles: [$git/b/c.yaml]}}]}",
        "b/c.yaml": "MTU: 1400",
    },
    "nearest ConfigMap": {
        "a/map.yaml": "kind: ConfigMap\nmetadata: {name: v}\ndata: {values.yaml: 'MTU: 9000'}",
        "b/map.yaml": "kind: ConfigMap\nmetadata: {name: v}\ndata: {values.yaml: 'MTU: 1400'}",
        "b/release.yaml": RELEASE % "valuesFrom: [{kind: ConfigMap, name: v}]",
    },
    "alias as a key": {"a.yaml": RELEASE % "releaseName: &key MTU, values: {*key : 1400}"},
}


def manifest(kind: str, spec: str, version: str = "cilium.io/v2") -> str:
    return f"apiVersion: {version}\nkind: {kind}\nmetadata: {{name: a}}\nspec: {spec}\n"


def failing(report: MigrationReport) -> list[str]:
    bad = (Support.UNSUPPORTED, Support.UNKNOWN)
    return [f"{each.subject}: {each.detail}" for each in report.findings if each.support in bad]


@pytest.fixture
def check(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Check:
    def run(files: dict[str, str], *options: str) -> MigrationReport:
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)
        code = main(["migrate", "check", "-f", str(tmp_path), "-o", "json", *options])
        report = msgspec.json.decode(capsys.readouterr().out, type=MigrationReport)
        assert code == bool(failing(report))
        return report

    return run


def test_migrate_check_reports_fqdn_rules_as_supported_with_differences(check: Check) -> None:
    rules = "[{toFQDNs: [{matchName: a}]}, {toPorts: [{ports: [{port: '53'}], rules: {dns: [{matchName: a}]}}]}]"
    report = check({"a.yaml": manifest("CiliumNetworkPolicy", f"{{endpointSelector: {{}}, egress: {rules}}}")})
    details = " ".join(each.detail for each in report.findings if each.support is Support.DIFFERENT)
    assert "only for the pod that looked it up" in details
    assert "NXDOMAIN" in details


@pytest.mark.parametrize("name", sorted(each.name for each in (EXAMPLES / "migration").iterdir()))
def test_migrate_check_reports_exactly_the_expected_failures_for_examples(check: Check, name: str) -> None:
    report = check({}, "-f", str(EXAMPLES / "migration" / name))
    assert (failing(report), len(report.values)) == (FAILING[name], 1)


@pytest.mark.parametrize("files", LAYOUTS.values(), ids=LAYOUTS)
def test_migrate_check_finds_helm_values_among_unrelated_files(check: Check, files: dict[str, str]) -> None:
    unrelated = {"play.yaml": "- hosts: all", "t.yaml": "{{ end }}: [", "n.json": "3", "values.yaml": "MTU: 1"}
    report = check(files | unrelated)
    assert [each["agent"]["settings"]["mtu"] for each in report.values.values()] == [1400]
    assert not failing(report)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (manifest("CiliumBGPPeeringPolicy", "{}"), "its BGP sessions do not start"),
        (manifest("CiliumFuture", "{}"), "Cilia does not know this kind"),
        (manifest("CiliumNetworkPolicy", "{endpointSelector: {}, ingres: []}"), "that it selects: spec.ingres"),
        (
            manifest(
                "CiliumClusterwideNetworkPolicy",
                "{nodeSelector: {}, ingress: [authentication: {mode: test-always-fail}]}",
            ),
            "allows no traffic",
        ),
        (manifest("CiliumNetworkPolicy", "{endpointSelector: {}, ingress: [{fromEntities: [unmanaged]}]}"), "entity"),
        (manifest("CiliumL2AnnouncementPolicy", "{}"), "it announces nothing"),
        (manifest("CiliumCIDRGroup", "{externalCIDRs: ['${LAN}']}"), "pass --var LAN="),
        (manifest("CiliumCIDRGroup", "{{ .Values.spec }}"), "it is a template"),
        (manifest("Ingress", "{ingressClassName: cilium}", "networking.k8s.io/v1"), "needs rules"),
        ("podAnnotations: {policy.cilium.io/no-track-port: '53'}", "no-track-port has no effect"),
        ("extra: [{apiVersion: cilium.io/v2, kind: CiliumEnvoyConfig, metadata: {name: a}}]", "its listeners"),
        (RELEASE % "valuesFrom: [{kind: Secret, name: private}]", "of the Secret private"),
    ],
)
def test_migrate_check_reports_incompatible_object_once_with_its_consequence(
    check: Check, text: str, expected: str
) -> None:
    (finding,) = failing(check({"a.yaml": text}))
    assert expected in finding


def test_migrate_check_reports_third_party_resource_kinds_as_unchanged(check: Check) -> None:
    files = {
        "knative.yaml": manifest("Service", "{template: {}}", "serving.knative.dev/v1"),
        "tetragon.yaml": manifest("TracingPolicy", "{}", "cilium.io/v1alpha1"),
    }
    assert [(each.subject, each.support) for each in check(files).findings] == [("TracingPolicy a", "unchanged")]


def test_migrate_check_and_kubernetes_import_report_same_omitted_service_fields(check: Check) -> None:
    annotations = {"service.cilium.io/node": "edge", "io.cilium/lb-ipam-ips": "192.0.2.7"}
    spec = {"type": "LoadBalancer", "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2, "protocol": "SCTP"}]}
    metadata = {"name": "a", "annotations": annotations}
    text = json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
    omitted = [f"Service a: {each.partition(';')[0]}" for each in read_service(text).omissions]
    assert (failing(check({"a.json": text})), len(omitted)) == (omitted, 1)


def test_migrate_check_var_flag_overrides_variable_defined_in_repository(check: Check) -> None:
    report = check({}, "-f", str(EXAMPLES / "migration/multi-pool"), "--var", "POD_NETWORK=10.9.0.0/16")
    assert [(each["cluster"], each["ipam"]["ipv4"]) for each in report.values.values()] == [("west", "10.9.0.0/16/24")]


def test_migrate_write_values_flag_refuses_existing_file_or_multiple_installations(tmp_path: Path) -> None:
    target = tmp_path / "cilia.yaml"

    def write(name: str) -> int:
        return main(["migrate", "check", "-f", str(EXAMPLES / "migration" / name), "--write-values", str(target)])

    assert [write(""), write("argo-l2"), write("flux-l2")] == [2, 0, 2]
    assert yaml.safe_load(target.read_text()) == {
        "cluster": "default",
        "ipam": {"mode": "pools", "ipv4": "10.63.0.0/16/25"},
        "agent": {"settings": {"routing": "overlay", "mtu": 9000, "balancer.xdp": True, "balancer.sockets": "pods"}},
    }


@pytest.mark.parametrize(
    ("option", "data", "expected"),
    [
        ("-f", b"", "found no Cilium objects or configuration"),
        ("-f", b"a: [", "not valid YAML"),
        ("-f", b"a: \xe9", "save the file as UTF-8"),
        ("--values", b"- a", "must be a mapping"),
        ("--values", b"kind: HelmRelease", "pass it with -f"),
    ],
)
def test_migrate_check_rejects_invalid_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str, data: bytes, expected: str
) -> None:
    (tmp_path / "a.yaml").write_bytes(data)
    assert main(["migrate", "check", option, str(tmp_path / "a.yaml")]) == 2
    assert expected in capsys.readouterr().err
