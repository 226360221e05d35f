"""Tests that the runner of Kubernetes' specs reports failures and skips only the listed specs."""

from pathlib import Path

import pytest

from laboratory.kubernetes.clients import Clients
from tests.kubernetes.upstream.build import find_suite
from tests.kubernetes.upstream.debian import NotBuilt
from tests.kubernetes.upstream.edits import Edit
from tests.kubernetes.upstream.runner import Runner, Verdict
from tests.kubernetes.upstream.specs import ALONE, INAPPLICABLE, ON_ONE_NODE, find_excuse, find_group

pytestmark = pytest.mark.timeout(3600)  # the first one may have to build the specs


@pytest.fixture
def runner(tmp_path: Path) -> Runner:
    """Runner that has no cluster."""
    (tmp_path / "kubeconfig").touch()
    try:
        return Runner(find_suite() / "e2e.test", Clients(tmp_path / "kubeconfig"), tmp_path)
    except NotBuilt as reason:
        pytest.skip(str(reason))


def test_every_skip_pattern_matches_a_kubernetes_e2e_test(runner: Runner) -> None:
    names = [name for name in runner.list_specs() if find_group(name)]
    parts = [*ALONE, *ON_ONE_NODE, *(part for parts in INAPPLICABLE.values() for part in parts)]
    assert [part for part in parts if not any(part in name for name in names)] == []


def test_kubernetes_e2e_policy_suite_skips_only_sctp_tests(runner: Runner) -> None:
    names = [name for name in runner.list_specs() if "NetworkPolicy" in name]
    assert {find_group(name) for name in names} == {"policies"}
    assert [name for name in names if find_excuse(name)] == [name for name in names if "using SCTP" in name]


def test_kubernetes_e2e_runner_reports_failure_without_cluster(runner: Runner) -> None:
    name = next(name for name in runner.list_specs() if find_group(name))
    assert runner.run_spec(name).verdict is Verdict.FAILED


def test_kubernetes_e2e_build_fails_if_source_patch_does_not_apply(tmp_path: Path) -> None:
    (tmp_path / "util.go").write_text("package framework\n")
    with pytest.raises(NotBuilt, match=r"util\.go: nothing matches 'Secrets'"):
        Edit("none", "util.go", "Secrets").apply(tmp_path)
