"""The admission policy refuses harmful changes of a rendered chart, and nothing is half applied."""

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.cli.commands.kubernetes.restore import RESTORED_ANNOTATION
from laboratory.errors import CommandFailed
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.wait import wait_until
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.enrolment.secrets import record_members
from tests.kubernetes.installation.chart import Json, helm, values

NODES = values(6)["controlPlane"]
HERE = f"--namespace={NAMESPACE}"
HUBBLE = {"services": {"hubble": {"enabled": True}}}
KINDS = "daemonsets,deployments,configmaps,services"
MAJORITY = "a majority of the current members must stay"


def apply(apiserver: ApiServer, given: Json, *options: str) -> None:
    apiserver.run(
        "kubectl", "apply", *options, "--filename=-", text=helm(apiserver, given | HUBBLE, "template", "cilia")
    )


def is_refused(apiserver: ApiServer, given: Json) -> bool:
    try:
        apply(apiserver, given, "--dry-run=server")
    except CommandFailed:
        return True
    return False


async def record(apiserver: ApiServer, nodes: list[Json]) -> None:
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as client:
        await record_members(client, NAMESPACE, (f"https://{each['address']}:4380" for each in nodes), cluster="local")


@pytest.fixture(params=[0, 3], ids=["automatic", "pinned"])
async def installed(apiserver: ApiServer, request: pytest.FixtureRequest) -> Json:
    """An installation whose etcd runs on the first three nodes."""
    apiserver.kubectl("delete", f"{KINDS},secrets", "--all", HERE)
    await record(apiserver, NODES[:3])
    apply(apiserver, values(request.param))
    await wait_until(lambda: is_refused(apiserver, values(controlPlane=NODES[3:])))
    return values(request.param)


async def test_rename_and_loss_of_etcd_majority_are_refused_and_change_no_workload(
    apiserver: ApiServer, installed: Json
) -> None:
    before = apiserver.get(KINDS, HERE)
    for change, said in (
        ({"cluster": "east"}, "cannot rename the cluster from local to east"),
        ({"cluster": "east", "controlPlane": []}, "cannot rename the cluster from local to east"),
        ({"controlPlane": NODES[2:]}, MAJORITY),
        ({"controlPlane": NODES[:1]}, MAJORITY),
    ):
        with pytest.raises(CommandFailed, match=said):
            apply(apiserver, installed | change)
        assert apiserver.get(KINDS, HERE) == before


@pytest.mark.usefixtures("installed")
async def test_automatic_placement_kept_majority_and_restored_members_are_admitted(apiserver: ApiServer) -> None:
    assert not is_refused(apiserver, values(0))
    assert not is_refused(apiserver, values(controlPlane=NODES[1:]))
    apiserver.kubectl(
        "annotate", "secret/cilia-etcd-members", HERE, f"{RESTORED_ANNOTATION}=node6=https://192.0.2.6:4380"
    )
    await record(apiserver, NODES[:2])  # an issuer's write must keep the annotation
    await wait_until(lambda: not is_refused(apiserver, values(controlPlane=NODES[5:])))
    assert is_refused(apiserver, values(controlPlane=NODES[4:]))
