"""Changes that would cut Cilia off from etcd's data are refused, and nothing is half applied."""

import json
import subprocess
from pathlib import Path

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from laboratory.errors import CommandFailed
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.programs.former_tree import PREVIOUS
from laboratory.wait import wait_until
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.enrolment.secrets import record_members
from tests.kubernetes.installation.chart import Json, helm, render, values
from tools.tree import ROOT

HERE = f"--namespace={NAMESPACE}"
KINDS = "daemonsets,deployments,configmaps,services"
PINNED = values(controlPlane=[{"name": "node1", "address": "192.0.2.1"}])
STEP = "cilia upgrade --control-plane auto' with .*release 0.4"


@pytest.fixture(scope="module")
def previous_chart(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("previous")
    archive = subprocess.check_output(["git", "archive", f"{PREVIOUS}:deploy/helm/cilia"], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory


@pytest.fixture(autouse=True)
def empty_namespace(apiserver: ApiServer) -> None:
    apiserver.helm("uninstall", "cilia", HERE, "--ignore-not-found")
    apiserver.kubectl("delete", "secrets", "--all", HERE)


def previous_helm(apiserver: ApiServer, chart: Path, given: Json, command: str) -> str:
    return apiserver.run("helm", command, "cilia", str(chart), HERE, "--values=-", text=json.dumps(given))


def is_refused(apiserver: ApiServer, manifests: str) -> bool:
    return bool(apiserver.attempt("kubectl", "apply", "--dry-run=server", "--filename=-", text=manifests).returncode)


async def test_rendered_chart_that_renames_or_pins_the_installation_changes_no_workload(
    apiserver: ApiServer, previous_chart: Path
) -> None:
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as client:
        await record_members(client, NAMESPACE, ["https://192.0.2.1:4380"], cluster="local")
    helm(apiserver, values(), "install", "cilia")
    renamed = helm(apiserver, values(cluster="east", services={"hubble": {"enabled": True}}), "template", "cilia")
    await wait_until(lambda: is_refused(apiserver, renamed))
    assert not is_refused(apiserver, previous_helm(apiserver, previous_chart, values(), "template"))
    before = apiserver.get(KINDS, HERE)
    for manifests, message in (
        (renamed, "cannot rename the cluster from local to east"),
        (previous_helm(apiserver, previous_chart, PINNED, "template"), "cannot pin the control plane"),
    ):
        with pytest.raises(CommandFailed, match=message):
            apiserver.kubectl("apply", "--filename=-", text=manifests)
        assert apiserver.get(KINDS, HERE) == before


def test_pinned_installation_is_upgraded_only_after_the_previous_release_has_moved_it(
    apiserver: ApiServer, previous_chart: Path
) -> None:
    previous_helm(apiserver, previous_chart, PINNED, "install")
    before = apiserver.get(f"{KINDS},secrets", HERE)
    for attempt in (
        lambda: render(apiserver, PINNED),
        lambda: helm(apiserver, {}, "upgrade", "cilia", "--reuse-values"),
        lambda: helm(apiserver, values(), "upgrade", "cilia"),
        lambda: apiserver.run("cilia", "upgrade", "--timeout=1"),
        lambda: apiserver.run("cilia", "upgrade", "--timeout=1", "--control-plane=auto"),
    ):
        with pytest.raises(CommandFailed, match=STEP):
            attempt()
        assert apiserver.get(f"{KINDS},secrets", HERE) == before
    previous_helm(apiserver, previous_chart, {"controlPlane": []}, "upgrade")
    helm(apiserver, {}, "upgrade", "cilia", "--reuse-values")
    assert "cilia-control-plane" in apiserver.kubectl("get", "deployments", HERE)
    apiserver.helm("rollback", "cilia", HERE)


@pytest.mark.parametrize("left", [{"controlPlane": [], "affinity": {}}, {"controlPlane": None}])
def test_values_that_the_move_has_left_change_nothing(apiserver: ApiServer, left: Json) -> None:
    assert render(apiserver, values(**left)) == render(apiserver, values())


def test_pinned_installation_can_be_cleaned_up(apiserver: ApiServer, previous_chart: Path) -> None:
    previous_helm(apiserver, previous_chart, PINNED, "install")
    helm(apiserver, PINNED | {"cleanup": True}, "upgrade", "cilia")
    assert apiserver.kubectl("get", "daemonsets", HERE, "--output=name").split() == ["daemonset.apps/cilia-cleanup"]
