"""Tests the chart's parts for the saved state and for the history's volume."""

import json
import random

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.contracts.saved_state import Reached
from cilia.runtime.configuration.config import load
from laboratory.kubernetes.apiserver import ApiServer
from services.hubble.config import Config as HubbleConfig
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.archive.__main__ import Config
from services.kubernetes.saved.secrets import MAX_PARTS, SecretCopy
from tests.kubernetes.installation.chart import containers, environment, render, usual_values


async def test_issuers_account_can_save_more_than_one_secret_holds(apiserver: ApiServer) -> None:
    objects = render(apiserver, usual_values())
    assert len(objects["Role/cilia-saved"]["rules"][0]["resourceNames"]) == 1 + 2 * MAX_PARTS
    items = [each for each in objects.values() if each["kind"] in ("ServiceAccount", "Role", "RoleBinding")]
    apiserver.kubectl("create", "--filename=-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    place = f"--namespace={NAMESPACE}"
    apiserver.kubectl("create", "configmap", "cilia-servers", place, '--from-literal=servers.json={"epoch":"a"}')
    token = apiserver.kubectl("create", "token", "cilia-issuer", place).strip()
    kubeconfig = apiserver.credentials.write_kubeconfig("issuer", apiserver.url, token)
    async with connect_api(ApiConfig(kubeconfig=str(kubeconfig))) as client:
        previous: dict[str, bytes] = {}
        for number in range(4):
            copy = SecretCopy(client, NAMESPACE)
            await copy.open("a")
            await copy.claim("a")
            assert dict(await copy.read() or ()) == previous
            previous = {"key": random.Random(number).randbytes(1_200_000)}
            await copy.save(previous, Reached().advanced(1, number))


def test_only_the_history_pod_mounts_the_volume_and_it_opens_no_port(apiserver: ApiServer) -> None:
    assert "Deployment/cilia-history" not in render(apiserver, usual_values())
    given = {"enabled": True, "settings": {"history.hours": 5, "web.listen": "127.0.0.1:80"}}
    objects = render(apiserver, usual_values(history={"claim": "disk"}, services={"hubble": given}))
    apiserver.kubectl(
        "create", "--dry-run=server", "--filename=-", text=json.dumps(objects["Deployment/cilia-history"])
    )
    found = {
        name: environment(each, "a", "192.0.2.1") for name, pod, each in containers(objects) if "claimName" in str(pod)
    }
    assert found.keys() == {"history/archive", "history/hubble"}
    assert load(Config, (), found["history/archive"]).etcd.servers_file
    hubble = load(HubbleConfig, (), found["history/hubble"])
    assert (hubble.history.directory, hubble.history.hours) == ("/history/hubble", 5)
    assert (hubble.api.listen, hubble.web.listen, hubble.telemetry.listen) == ("", "", "")
