"""The check reads a repository as its tools do, or fails."""

import json
from collections.abc import Mapping
from pathlib import Path

import pytest
import yaml

from cilia.cli.commands.cli import main
from cilia.cli.commands.migrate.check import LocalDisk
from cilia.contracts.migration import MigrationReport
from tests.unit.cli.commands.test_migrate_check import Check, failing

WIREGUARD = "encryption: {enabled: true, type: wireguard}"
PLAIN = "kubeProxyReplacement: true"
HEAD = "apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: cilium, namespace: kube-system}"
PATCH = f"{{{HEAD}, spec: {{values: {{{WIREGUARD}}}}}}}"
INLINE = f"patches: [{{patch: '{PATCH}'}}]"
FROM_MAP = "valuesFrom: [{kind: ConfigMap, name: v}]"


def release(fields: str = f"values: {{{PLAIN}}}") -> str:
    return f"{{{HEAD}, spec: {{chart: {{spec: {{chart: cilium}}}}, {fields}}}}}"


def flux(fields: str, name: str = "net") -> str:
    head = f"apiVersion: kustomize.toolkit.fluxcd.io/v1\nkind: Kustomization\nmetadata: {{name: {name}}}"
    return f"{head}\nspec: {{sourceRef: {{name: flux-system}}, {fields}}}\n"


def argo(source: str, cluster: str = "in-cluster") -> str:
    return f"kind: Application\nspec: {{destination: {{name: {cluster}}}, source: {{{source}}}}}"


def overlay(fields: str) -> dict[str, str]:
    return BASE | {"prod/kustomization.yaml": f"resources: [../base]\n{fields}"}


def encrypted(report: MigrationReport) -> list[bool]:
    return ["encryption" in report.values[name] for name in sorted(report.values)]


BASE = {"base/kustomization.yaml": "resources: [release.yaml]", "base/release.yaml": release()}
PATCH_FILE = overlay("patches: [{path: encrypt.yaml}]") | {"prod/encrypt.yaml": PATCH}
VARIABLE = BASE | {"base/release.yaml": release("values: {encryption: {enabled: '${ON:=false}', type: wireguard}}")}
TURN_ON = json.dumps(flux("postBuild: {substitute: {'ON': 'true'}}"))
PATCHED = {
    "replacement": overlay(
        "configMapGenerator: [{name: v, literals: [safe=true]}]\n"
        "replacements: [{source: {kind: ConfigMap, fieldPath: data.safe}, "
        "targets: [{select: {kind: HelmRelease}, fieldPaths: [spec.values.encryption.enabled]}]}]"
    )
    | {"base/release.yaml": release("values: {encryption: {enabled: false, type: wireguard}}")},
    "JSON patch in a hidden component": overlay("components: [.safe]")
    | {
        "prod/.safe/kustomization.yaml": "kind: Component\npatches: [{path: p.json, target: {kind: Helm.*}}]",
        "prod/.safe/p.json": '[{"op": "add", "path": "/spec/values/extraArgs", "value": ["--enable-wireguard"]}]',
    },
    "patch file": PATCH_FILE,
    "strategic merge": PATCH_FILE | overlay("patchesStrategicMerge: [encrypt.yaml]"),
    "JSON patch of a renamed object": overlay("patches: [{path: p.yaml, target: {name: cilium}}]")
    | {
        "prod/p.yaml": f"[{{op: replace, path: /spec/values, value: {{{WIREGUARD}}}}}]",
        "base/kustomization.yaml": "resources: [release.yaml]\nnamePrefix: a-",
    },
    "component": overlay("components: [../safe]") | {"safe/kustomization.yaml": f"kind: Component\n{INLINE}"},
    "replaced ConfigMap": overlay("configMapGenerator: [{name: v, behavior: replace, files: [values.yaml]}]")
    | {
        "prod/values.yaml": WIREGUARD,
        "base/values.yaml": PLAIN,
        "base/release.yaml": release(FROM_MAP),
        "base/kustomization.yaml": "resources: [release.yaml]\nconfigMapGenerator: [{name: v, files: [values.yaml]}]",
    },
    "Flux": BASE | {"cluster/net.yaml": flux(f"path: ./base, {INLINE}")},
    "Flux patches the variables of its child": VARIABLE
    | {
        "apps/net.yaml": flux("path: ./base"),
        "cluster/all.yaml": flux(f"path: apps, patches: [{{patch: {TURN_ON}}}]", "all"),
    },
    "Argo CD": BASE | {"apps/net.yaml": argo(f"path: base, kustomize: {{{INLINE}}}")},
}
LAYERED = {
    "hidden directory of Flux": {"a.yaml": flux("path: net"), "net/.cni/a.yaml": release(f"values: {{{WIREGUARD}}}")},
    "parameter over valuesObject": {
        "a.yaml": argo(
            "chart: cilium, helm: {valuesObject: {encryption: {enabled: false, type: wireguard}}, "
            "parameters: [{name: encryption.enabled, value: 'true'}]}"
        )
    },
    "extraEnv over extraConfig": {
        "cilium/values.yaml": "extraConfig: {enable-wireguard: 'false'}\n"
        "extraEnv: [{name: CILIUM_ENABLE_WIREGUARD, value: 'true'}]"
    },
    "helmfile": {
        "helmfile.yaml": f"releases: [{{chart: cilium/cilium, values: [{{{PLAIN}}}, a.yaml]}}]",
        "a.yaml": WIREGUARD,
    },
    "k3s": {
        "a.yaml": "{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: net}, spec: {chart: cilium}}",
        "b.yaml": f"{{kind: HelmChartConfig, metadata: {{name: net}}, spec: {{valuesContent: '{WIREGUARD}'}}}}",
    },
    "wrapper chart": {
        "app.yaml": argo("path: net, helm: {valueFiles: [prod.yaml]}"),
        "net/Chart.yaml": "dependencies: [{name: cilium, alias: cni}]",
        "net/values.yaml": f"cni: {{{PLAIN}}}",
        "net/prod.yaml": f"cni: {{{WIREGUARD}}}",
    },
    "Talos": {
        "a.yaml": "cluster: {inlineManifests: [{contents: '{kind: ConfigMap, metadata: {name: cilium-config}, "
        "data: {ipam: cluster-pool, enable-wireguard: true}}'}]}"
    },
    "argument of the agent": {
        "a.yaml": "{kind: ConfigMap, metadata: {name: cilium-config}, data: {ipam: cluster-pool}}",
        "b.yaml": "{kind: DaemonSet, metadata: {labels: {k8s-app: cilium}}, "
        "spec: {template: {spec: {containers: [{args: [--enable-wireguard]}]}}}}",
    },
    "schema": {
        "cilium/values.yaml": WIREGUARD,
        "cilium/values.schema.json": '{"type": "object", "properties": {"kubeProxyReplacement": {"type": "string"}}}',
    },
}
UNRESOLVED = [
    ("it is hidden", BASE | {".deploy/a.yaml": "kind: CiliumNodeConfig", ".git/a.yaml": PLAIN, ".b.yaml": "a: b"}),
    ("it is hidden", BASE | {".github/up.yml": "run: cilium upgrade --set encryption.enabled=true"}),
    ("is encrypted", BASE | {"a.sops.yaml": "kind: ENC[AES256_GCM,data:a]\nspec: {endpointSelector: {}}"}),
    ("merged with a.yaml", {"values.yaml": PLAIN, "a.yaml": "encryption:\n enabled: ENC[AES256_GCM,data:a]\nsops: {}"}),
    (
        "its dependency",
        {"Chart.yaml": "dependencies: [{name: cilium, alias: a}]", "values.yaml": f"a: {{{WIREGUARD}}}"},
    ),
    ("in the charts db", BASE | {"shop/Chart.yaml": "dependencies: [{name: db}]"}),
    ("of the ConfigMap v", {"a.yaml": release("valuesFrom: [{kind: ConfigMap, name: v, targetPath: MTU}]")}),
    (
        "output of Cilium's chart",
        {
            "a.yaml": f"{release()}\n---\n"
            "{kind: ConfigMap, metadata: {name: cilium-config}, data: {enable-wireguard: 'true'}}"
        },
    ),
    (
        "its Applications are not among",
        BASE
        | {
            "a.yaml": "kind: ApplicationSet\nspec: {generators: [{git: {directories: [{path: teams/*}]}}], "
            "template: {spec: {source: {path: '{{path}}'}}}}"
        },
    ),
    ("is remote", overlay("components: ['https://git.invalid/a']")),
    ("no such file", overlay("patches: [{path: absent.yaml}]")),
    ("include each other", overlay("bases: [../prod]")),
    ("does not apply transformers", overlay("transformers: [a.yaml]")),
    ("installation of Cilium that was not found", BASE | {"patch.yaml": PATCH}),
    ("postRenderers", {"a.yaml": release("postRenderers: [{kustomize: {}}]")}),
    ("of flux-system is not among the files", BASE | {"a.yaml": flux("path: absent")}),
    ("--var ON=", VARIABLE | {"a.yaml": flux("path: base, postBuild: {substituteFrom: [{kind: Secret, name: a}]}")}),
    ("no plugins", BASE | {"a.yaml": argo("path: base, plugin: {}")}),
    ("in the charts shop", BASE | {"a.yaml": argo("chart: shop")}),
    (
        "output of Cilium's chart",
        {"kustomization.yaml": "helmCharts: [{name: cilium}]\npatches: [{patch: '[]', target: {kind: ConfigMap}}]"},
    ),
    ("merged with prod.yaml", {"values.yaml": PLAIN, "prod.yaml": "encryption: {enabled: true}"}),
    ("does not split a key", {"values.yaml": f"{WIREGUARD}\nencryption.enabled: false"}),
    ("is encrypted", {"values.yaml": "policyAuditMode: ENC[AES256_GCM,data:a]"}),
    ("does not apply secrets", {"helmfile.yaml": "releases: [{chart: cilium/cilium, secrets: [a.yaml]}]"}),
    ("does not run", BASE | {"up.sh": "helm upgrade net \\\n  cilium/cilium --set encryption.enabled=true"}),
    ("does not run", BASE | {"main.tf": 'resource "helm_release" "a" {\n  chart = "cilium"\n}'}),
    ("does not run", BASE | {"play.yml": "- kubernetes.core.helm: {chart_ref: cilium/cilium}"}),
    ("it is a template", BASE | {"cilium-values.yaml.j2": f"#% if safe %#\n{WIREGUARD}"}),
    ("generates a CiliumNodeConfig", BASE | {"main.tf": 'kind = "CiliumNodeConfig"'}),
]


@pytest.mark.usefixtures("kustomize")
@pytest.mark.parametrize("files", PATCHED.values(), ids=PATCHED)
def test_encryption_that_a_patch_turns_on_is_converted(check: Check, files: dict[str, str]) -> None:
    report = check(files)
    assert (failing(report), encrypted(report)) == ([], [True])


@pytest.mark.parametrize("files", LAYERED.values(), ids=LAYERED)
def test_encryption_in_the_last_layer_of_values_is_converted(check: Check, files: dict[str, str]) -> None:
    report = check(files)
    assert (failing(report), encrypted(report)) == ([], [True])


@pytest.mark.parametrize(("reason", "files"), UNRESOLVED)
def test_unresolved_input_fails_the_check_with_its_reason(check: Check, reason: str, files: dict[str, str]) -> None:
    (finding,) = failing(check(files))
    assert reason in finding


def test_patch_fails_the_check_and_marks_the_values_without_kustomize(
    check: Check, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "")
    (finding,) = failing(check(PATCH_FILE, "--write-values", "out", path="prod"))
    assert "install kustomize or kubectl" in finding
    assert "# Incomplete" in Path("out").read_text()


@pytest.mark.usefixtures("kustomize")
def test_patch_without_a_target_fails_the_check(check: Check) -> None:
    (finding,) = failing(check(overlay(INLINE.replace("name: cilium", "name: other"))))
    assert "Kustomize failed" in finding


def test_kustomize_gets_no_url_plugin_chart_or_secret(check: Check, monkeypatch: pytest.MonkeyPatch) -> None:
    trees: list[Mapping[str, str]] = []
    monkeypatch.setattr(LocalDisk, "kustomize", lambda _, files, __: trees.append(files) or "")
    url = "https://user:password@git.invalid/a"
    lists = (
        "components",
        "crds",
        "configurations",
        "generators",
        "transformers",
        "validators",
        "patchesStrategicMerge",
    )
    fields = {
        **{key: [url] for key in (*lists, "Resources")},
        **{key: [{"path": url, "Path": url}] for key in ("patches", "patchesJson6902", "replacements")},
        **{key: [{"name": "a", "files": [url], "envs": [url]}] for key in ("configMapGenerator", "secretGenerator")},
        "resources": [url, "git.invalid:a/b", "secret.yaml"],
        "helmCharts": [{"name": "a", "repo": url}],
        "openapi": {"path": url},
    }
    files = {"base/kustomization.yaml": json.dumps(fields), "base/secret.yaml": "{kind: Secret, data: {a: password}}"}
    findings = failing(check(overlay("namePrefix: a-") | files))
    assert len(trees) == 1
    assert findings
    assert "invalid" not in str(trees)
    assert "password" not in f"{trees} {findings}"


def test_each_cluster_gets_its_own_variables_findings_and_values_file(
    check: Check, capsys: pytest.CaptureFixture[str]
) -> None:
    files = VARIABLE | {
        "clusters/east/net.yaml": flux("path: base, postBuild: {substitute: {'ON': 'true'}}"),
        "clusters/west/net.yaml": flux("path: base, postBuild: {substitute: {OTHER: a}}"),
        "apps/west/a.yaml": "{apiVersion: cilium.io/v2, kind: CiliumNodeConfig, metadata: {name: a}}",
        "out/README": "",
    }
    report = check(files, "--write-values", "out")
    assert report.findings[0].installations == ("base/release.yaml:1 in clusters/west",)
    written = {each.name: "encryption" in yaml.safe_load(each.read_text()) for each in Path("out").glob("*.yaml")}
    assert written == {"east.yaml": True, "west.yaml": False}
    assert main(["migrate", "check", "-f", ".", "--write-values", "out"]) == 2
    _, east, west = capsys.readouterr().out.split("Installation ")
    assert ("0 unsupported" in east, "1 unsupported" in west) == (True, True)


def test_applications_with_different_destinations_are_different_clusters(check: Check) -> None:
    report = check(BASE | {f"apps/{name}.yaml": argo("path: base", name) for name in ("east", "west")})
    assert [name.rpartition("/")[2] for name in report.values] == ["east", "west"]


def test_rke2_keeps_the_defaults_of_its_own_chart(check: Check) -> None:
    (values,) = check({"a.yaml": "{kind: HelmChartConfig, metadata: {name: rke2-cilium}}"}).values.values()
    assert values["ipam"] == {"mode": "kubernetes", "ipv4": "10.42.0.0/16/24"}


def test_linked_kustomization_takes_its_bases_from_beside_the_target(check: Check) -> None:
    Path("link").symlink_to("real/prod")
    files = BASE | {f"real/{name}": text for name, text in overlay("").items()}
    files |= {
        "real/base/release.yaml": release(f"values: {{{WIREGUARD}}}"),
        "top/kustomization.yaml": "bases: [../link]",
    }
    assert encrypted(check(files, path="top")) == [True]


def test_link_to_a_missing_file_fails_the_check(check: Check) -> None:
    Path("policy.yaml").symlink_to("submodule/policy.yaml")
    (finding,) = failing(check(BASE))
    assert "links to a missing file" in finding
