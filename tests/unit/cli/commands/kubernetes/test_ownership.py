"""Installations that ``cilia`` must not change, and what ``cilia uninstall`` reports."""

import pytest

from tests.unit.cli.commands.kubernetes.conftest import Kubernetes, pod, workload
from tests.unit.cli.commands.kubernetes.test_release import Cilia


@pytest.mark.parametrize("line", ["install", "upgrade", "uninstall --yes --force"])
@pytest.mark.parametrize(
    ("metadata", "has_release", "owner"),
    [
        ({}, False, "rendered manifests"),
        ({"annotations": {"argocd.argoproj.io/tracking-id": "net:apps/x"}}, False, "Argo CD application 'net'"),
        ({"labels": {"helm.toolkit.fluxcd.io/name": "net"}}, True, "Flux HelmRelease 'net'"),
        ({"annotations": {"meta.helm.sh/release-name": "net"}}, False, "Helm release 'net'"),
        ({"namespace": "net"}, False, "CILIA_NAMESPACE=net"),
    ],
)
def test_installation_of_another_tool_is_named_and_left_unchanged(
    cilia: Cilia, kubernetes: Kubernetes, line: str, metadata: dict[str, object], has_release: bool, owner: str
) -> None:
    kubernetes.values, kubernetes.workloads = {} if has_release else None, [workload("agent", "DaemonSet")]
    kubernetes.workloads[0]["metadata"] |= metadata
    run = cilia(*line.split())
    assert (run.code, owner in run.err, kubernetes.changes) == (1, True, []), run.err


def test_uninstall_without_an_installation_claims_no_removal(cilia: Cilia, kubernetes: Kubernetes) -> None:
    run = cilia("uninstall", "--yes")
    assert (run.code, "cleaned no node" in run.err, "was removed" in run.err) == (0, True, False)


def test_uninstall_keeps_the_authority_while_a_pod_runs(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values, kubernetes.pods, kubernetes.secrets = {}, [pod("server", "b")], {"cilia-authority": {}}
    run = cilia("uninstall", "--yes", "--timeout=0.01")
    assert (run.code, "still has pods on b" in run.err, list(kubernetes.secrets)) == (1, True, ["cilia-authority"])
