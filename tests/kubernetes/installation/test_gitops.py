"""docs/guides/gitops.md, with real kubectl and Helm."""

import json
import re
from pathlib import Path

from cilia.contracts.installation import SECRET_LABELS
from laboratory.kubernetes.apiserver import ApiServer
from tests.kubernetes.installation.chart import usual_values
from tools.tree import ROOT

_, APPLY, HAND_OVER = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/guides/gitops.md").read_text(), re.DOTALL)
NAMESPACE = "--namespace=cilia-system"


def run_page(apiserver: ApiServer, directory: Path, script: str, **more: object) -> None:
    (directory / "values.yaml").write_text(json.dumps(usual_values(**more)))
    apiserver.run("env", f"--chdir={directory}", "sh", "-ec", script.replace("deploy/", f"{ROOT}/deploy/"))


def list_objects(apiserver: ApiServer) -> list[str]:
    kinds = "deployments,daemonsets,secrets,configmaps,leases,roles,clusterroles"
    return apiserver.kubectl("get", kinds, "-A", "-l", "app.kubernetes.io/name=cilia", "-o", "name").split()


def test_rendered_installation_is_refused_by_cilia_and_removed_by_the_manual(
    apiserver: ApiServer, tmp_path: Path
) -> None:
    run_page(apiserver, tmp_path, APPLY, policySecrets=["default/token"])
    metadata = {"name": "cilia-issued", "namespace": "cilia-system", "labels": SECRET_LABELS}
    for version, kind in (("v1", "Secret"), ("v1", "ConfigMap"), ("coordination.k8s.io/v1", "Lease")):
        apiserver.kubectl("create", "-f-", text=json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata}))
    before = list_objects(apiserver)
    for words in (("upgrade",), ("uninstall", "--yes")):
        assert "rendered manifests" in apiserver.attempt("cilia", *words).stderr
    assert list_objects(apiserver) == before
    run_page(apiserver, tmp_path, APPLY, cleanup=True)
    apiserver.kubectl("delete", f"--filename={tmp_path}/cilia.yaml")
    assert "secret/cilia-issued" in list_objects(apiserver)
    apiserver.run("cilia", "uninstall", "--yes")
    assert list_objects(apiserver) == []


def test_cilia_upgrades_a_rendered_installation_after_the_hand_over(apiserver: ApiServer, tmp_path: Path) -> None:
    """This API server has no controllers, so the rollout cannot begin."""
    run_page(apiserver, tmp_path, APPLY + HAND_OVER)
    done = apiserver.attempt("cilia", "upgrade", "--set=images.cilia=cilia:next", "--timeout=1")
    assert "cilia-control-plane: Kubernetes has not processed the change yet" in done.stderr
    assert "cilia:next" in apiserver.kubectl("get", "daemonset/cilia-agent", NAMESPACE, "-o", "wide")
