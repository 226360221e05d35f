"""``cilia install``, ``upgrade`` and ``uninstall``."""

from collections.abc import Callable
from pathlib import Path

import pytest

from cilia.cli.commands.kubernetes.objects import TAINT
from cilia.cli.commands.kubernetes.release import chart
from tests.unit.cli.commands.fake_cluster import Run
from tests.unit.cli.commands.kubernetes.conftest import Kubernetes, node

Cilia = Callable[..., Run]


def control_plane(kubernetes: Kubernetes) -> str:
    """Return the names of the nodes to which the affinity restricts the control plane."""
    affinity = (kubernetes.values or {}).get("affinity", {}).get("nodeAffinity", {})
    terms = affinity.get("requiredDuringSchedulingIgnoredDuringExecution", {}).get("nodeSelectorTerms", ())
    return "".join(name for term in terms for name in term["matchFields"][0]["values"])


def test_cilia_install_passes_values_to_the_chart_and_waits_for_its_policy(
    cilia: Cilia, kubernetes: Kubernetes
) -> None:
    assert cilia("install", "--set", "cluster=one").code == 0
    assert kubernetes.values == {"serviceNetworks": ["10.96.0.0/16"], "cluster": "one"}
    assert kubernetes.has_policy
    assert Path(chart(), "Chart.yaml").is_file()


@pytest.mark.parametrize(("named", "chosen"), [("", ""), ("auto", ""), ("d", "d"), ("e,a,e", "ea")])
def test_cilia_install_restricts_the_control_plane_only_to_named_nodes(
    cilia: Cilia, kubernetes: Kubernetes, named: str, chosen: str
) -> None:
    kubernetes.nodes = [node(name, "192.0.2.1") for name in "edcba"]
    run = cilia("install", f"--control-plane={named}")
    assert (run.code, control_plane(kubernetes), "one replica" in run.err) == (0, chosen, len(chosen) == 1)


def test_control_plane_auto_means_the_node_of_that_name_if_there_is_one(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.nodes.append(node("auto", "192.0.2.3"))
    assert "means the node" in cilia("install", "--control-plane=auto").err
    assert control_plane(kubernetes) == "auto"


@pytest.mark.parametrize(
    ("address", "port", "more"),
    [("192.0.2.1", 6443, {}), ("192.0.2.9", 443, {}), ("192.0.2.1", 8443, {"encryption": {"exemptPorts": [8443]}})],
)
def test_cilia_install_stores_no_address_and_keeps_the_api_port_of_a_node_unencrypted(
    cilia: Cilia, kubernetes: Kubernetes, address: str, port: int, more: dict[str, object]
) -> None:
    endpoints = {"endpoints": [{"addresses": [address]}], "ports": [{"port": port}]}
    kubernetes.outputs["get endpointslices"] = {"items": [endpoints]}
    assert (cilia("install").code, kubernetes.values) == (0, {"serviceNetworks": ["10.96.0.0/16"], **more})


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("--control-plane", "c"), "'c'"),
        (("--control-plane", "six"), "node six: its first InternalIP is '2001:db8::1'"),
        ((), "node six: its first InternalIP"),
        (("--cluster", "local"), "--cluster local: expected k8s or k8s:CONTEXT for a Kubernetes cluster"),
    ],
)
def test_cilia_install_with_invalid_input_installs_nothing(
    cilia: Cilia, kubernetes: Kubernetes, words: tuple[str, ...], said: str
) -> None:
    kubernetes.nodes.append(node("six", "2001:db8::1"))
    run = cilia("install", *words)
    assert (run.code, said in run.err, kubernetes.values) == (2, True, None), run.err


def test_cilia_install_succeeds_when_service_cidrs_are_unknown(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.failures["servicecidrs"] = 'error: the server doesn\'t have a resource type "servicecidrs"'
    assert (cilia("install").code, (kubernetes.values or {})["serviceNetworks"]) == (0, [])


def test_cilia_install_dry_run_changes_nothing(cilia: Cilia, kubernetes: Kubernetes) -> None:
    assert cilia("install", "--dry-run").out == "kind: DaemonSet\n"
    assert not kubernetes.changes


def test_helm_and_kubectl_calls_use_the_selected_kube_context(cilia: Cilia, kubernetes: Kubernetes) -> None:
    assert cilia("--cluster", "k8s:far:away", "install", "--wait").code == 0
    assert cilia("--cluster", "k8s:far:away", "uninstall", "--yes").code == 0
    assert {command[1] for command in kubernetes.commands} == {"--context=far:away", "--kube-context=far:away"}


def test_cilia_install_and_upgrade_errors_suggest_the_other_command(cilia: Cilia, kubernetes: Kubernetes) -> None:
    assert "run 'cilia install'" in cilia("upgrade").err
    cilia("install")
    assert "use 'cilia upgrade' to change it" in cilia("install").err


def test_unreachable_kubernetes_cluster_is_not_mistaken_for_missing_installation(
    cilia: Cilia, kubernetes: Kubernetes
) -> None:
    kubernetes.failures["values"] = "cluster unreachable"
    run = cilia("install")
    assert (run.code, run.err, kubernetes.values) == (1, "cilia: helm: cluster unreachable\n", None)


def test_missing_helm_binary_is_named_in_error(cilia: Cilia, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    assert cilia("install").err == "cilia: helm: not found on $PATH\n"


def test_cilia_upgrade_completes_failed_install_keeping_its_helm_values(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.failures["wait"] = "timed out"
    assert (cilia("install", "--control-plane=a,b", "--set", "cluster=one").code, kubernetes.has_policy) == (1, False)
    kubernetes.nodes.insert(0, node("0", "192.0.2.3"))
    assert cilia("upgrade", "--set", "replicas=1").code == 0
    assert (kubernetes.values or {}).items() >= {"cluster": "one", "replicas": "1"}.items()
    assert (control_plane(kubernetes), kubernetes.has_policy) == ("ab", True)


def test_cilia_uninstall_removes_only_cilia_resources_and_taints(cilia: Cilia, kubernetes: Kubernetes) -> None:
    """Another controller adds a taint between our read and our patch."""
    cilia("install")
    first = kubernetes.nodes[0]
    first["spec"]["taints"] = [{"key": TAINT}, {"key": "theirs"}, {"key": TAINT}]
    first["status"]["conditions"] = [{"type": "NetworkUnavailable"}, {"type": "Ready"}]
    kubernetes.secrets["cilia-authority"], kubernetes.meddling = {}, ["late"]
    assert cilia("uninstall", "--yes").code == 0
    assert first["spec"]["taints"] == [{"key": "late"}, {"key": "theirs"}]
    assert first["status"]["conditions"] == [{"type": "Ready"}]
    assert (kubernetes.is_clean, kubernetes.values, kubernetes.secrets) == (True, None, {})


def test_uninstall_stops_gateways_before_it_cleans_the_nodes(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values = {"gatewayAPI": {"enabled": True}}
    kubernetes.outputs["delete namespace"] = ""
    assert cilia("uninstall", "--yes").code == 0
    assert {"delete", "namespace"} <= set(kubernetes.changes[0])


def test_cilia_uninstall_requires_confirmation(cilia: Cilia, kubernetes: Kubernetes) -> None:
    cilia("install")
    assert (cilia("uninstall").code, "cleanup" in (kubernetes.values or {"cleanup": 1})) == (2, False)


def test_uninstall_keeps_helm_release_after_failed_node_cleanup_unless_forced(
    cilia: Cilia, kubernetes: Kubernetes
) -> None:
    cilia("install")
    for words, code in (((), 1), (("--force",), 0)):
        kubernetes.failures["daemonset/cilia-cleanup"] = "timed out"
        run = cilia("uninstall", "--yes", *words)
        assert (run.code, kubernetes.values is None, "was removed" in run.err) == (code, not code, False)


def test_interrupted_uninstall_can_be_resumed(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.nodes[1]["spec"]["taints"] = [{"key": TAINT}]
    assert (cilia("uninstall", "--yes").code, kubernetes.nodes[1]["spec"]["taints"]) == (0, [])
