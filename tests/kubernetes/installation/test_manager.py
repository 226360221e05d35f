"""The manager keeps etcd's data when server pods, their nodes or its record are lost."""

import json
from contextlib import ExitStack

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.contracts.keys import Keys
from cilia.contracts.servers import SERVERS_CONFIG_MAP
from cilia.runtime.errors import Unavailable
from services.kubernetes.manager.scaling import DESIRED_REPLICAS
from tests.kubernetes.installation.pods import Installation

SAVED, UNSAVED = Keys("local").encryption, Keys("local").flow_summary


@pytest.fixture
def installation(apiserver, tmp_path):
    with ExitStack() as stack:
        yield Installation(apiserver, tmp_path, stack)


@pytest.mark.timeout(600)
async def test_manager_rescues_adopts_and_rebuilds_etcd_with_exactly_its_rbac_verbs(installation):
    first, second = installation.add_node(1), installation.add_node(2)
    installation.schedule(first, "DaemonSet/cilia-agent")
    installation.start(first, pod := installation.schedule(first))
    founded = await installation.wait_for_voter(first)
    async with installation.connect(first, founded) as etcd:
        await etcd.put(SAVED, b"{}")
        await etcd.put(UNSAVED, b"{}")

    # The pod ends without a hand-over, its successor starts elsewhere, and the record is lost.
    installation.kubectl("wait", "--for=create", "secret/cilia-etcd-members", "--timeout=120s")
    first.processes.close()
    installation.kubectl("delete", f"pod/{pod}", f"configmap/{SERVERS_CONFIG_MAP}", "--force")
    installation.start(second, installation.schedule(second))
    installation.kubectl("wait", "--for=create", "pod/cilia-rescue-127-0-0-1", "--timeout=120s")
    installation.start(first, "cilia-rescue-127-0-0-1")
    adopted = await installation.wait_for_voter(second, after=founded.epoch)
    async with installation.connect(second, adopted) as etcd:
        assert await etcd.get(UNSAVED)
    installation.kubectl("wait", "--for=jsonpath={.metadata.deletionTimestamp}", "pod/cilia-rescue-127-0-0-1")

    first.processes.close()
    second.processes.close()
    installation.set_status(f"node/{second.name}", conditions=[{"type": "Ready", "status": "Unknown"}])
    third = installation.add_node(3)
    installation.start(third, installation.schedule(third))
    rebuilt = await installation.wait_for_voter(third, after=adopted.epoch)
    async with installation.connect(third, rebuilt) as etcd:
        assert await etcd.get(SAVED)
        assert not await etcd.get(UNSAVED)
    with pytest.raises(Unavailable):
        async with installation.connect(third, adopted, seconds=0):
            pass

    spec = json.loads(installation.kubectl("get", "deployment/cilia-server", "-o", "json"))["spec"]
    metadata = {"name": "stalled", "namespace": NAMESPACE, "annotations": {DESIRED_REPLICAS: "9"}}
    metadata["labels"] = spec["template"]["metadata"]["labels"]
    spec = {key: spec[key] for key in ("replicas", "selector", "template")}
    installation.apiserver.apply({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": metadata, "spec": spec})
    path = DESIRED_REPLICAS.replace(".", r"\.")
    corrected = f"--for=jsonpath={{.metadata.annotations.{path}}}={spec['replicas']}"
    installation.kubectl("wait", corrected, "replicaset/stalled", "--timeout=120s")

    events = [each for each in installation.apiserver.audit() if each["user"]["username"].endswith(":cilia-issuer")]
    assert not [each["requestURI"] for each in events if each.get("responseStatus", {}).get("code") == 403]
    used = {(each["objectRef"]["resource"], each["verb"]) for each in events}
    rules = installation.objects["Role/cilia-manager"]["rules"]
    assert {(rule["resources"][0].partition("/")[0], verb) for rule in rules for verb in rule["verbs"]} <= used
