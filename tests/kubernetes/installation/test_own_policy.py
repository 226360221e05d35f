"""The policy cilia-control-plane follows the Helm values without a gap."""

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.runtime.configuration.config import load
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.wait import wait_until
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.writer import Writer
from services.kubernetes.config import Config
from services.kubernetes.definitions.own_policy import NAME, POLICIES, sync_policy
from services.kubernetes.definitions.resources import DEFINITIONS
from tests.kubernetes.installation.chart import Json, containers, environment, helm, values

HERE = f"--namespace={NAMESPACE}"


async def sync(apiserver: ApiServer) -> list[Json]:
    """Do the component's work with its installed settings, and return all policies."""
    *_, (_, _, container) = containers({"": apiserver.get("deployment/cilia-kubernetes", HERE)})
    variables = environment(container, "a", "192.0.2.1")
    config = load(Config, (), {name: text for name, text in variables.items() if "SERVERS" not in name})
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as client:
        await sync_policy(Writer(client, lambda: True), config.helm_release, config.protected_ports)
    return list(apiserver.get(POLICIES.plural)["items"])


async def test_policy_survives_upgrades_and_rollbacks_until_it_is_turned_off(apiserver: ApiServer) -> None:
    helm(apiserver, values(), "install", "cilia")
    apiserver.apply(*(each.manifest() for each in DEFINITIONS if each.name.startswith(POLICIES.plural)))
    apiserver.kubectl("wait", f"--for=jsonpath={{.status.acceptedNames.kind}}={POLICIES.kind}", "crd", "--all")
    apiserver.kubectl("wait", "--for=condition=Established", "crd", "--all")
    await wait_until(lambda: POLICIES.kind in apiserver.kubectl("api-resources"))
    (first,) = await sync(apiserver)
    denied = first["spec"]["egressDeny"][0]["toPorts"][0]["ports"]
    assert [each["port"] for each in denied] == ["4222", "4223", "4225", "4379", "4380"]
    role = apiserver.get("clusterrole/cilia-kubernetes")
    assert [each["uid"] for each in first["metadata"]["ownerReferences"]] == [role["metadata"]["uid"]]

    async def check(port: str) -> None:
        (found,) = await sync(apiserver)
        assert (found["metadata"]["uid"], port in str(found["spec"])) == (first["metadata"]["uid"], True)

    helm(apiserver, values(ports={"nats": 5222}), "upgrade", "cilia")
    await check("5222")
    helm(apiserver, values(), "upgrade", "cilia")
    await check("4222")
    for revision, port in (("2", "5222"), ("1", "4222")):
        apiserver.helm("rollback", "cilia", revision, HERE)
        await check(port)
    helm(apiserver, values(networkPolicy=False), "upgrade", "cilia")
    assert await sync(apiserver) == []
    apiserver.apply(first | {"metadata": {"name": NAME}})
    assert await sync(apiserver), "a user's own policy of that name was deleted"
