"""``cilia migrate`` and the warnings about ignored objects, with real helm and an API server."""

import json
from importlib import import_module

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.client.status.checks import check_control_plane
from cilia.client.status.responses import StatusResponses
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import ReplicaStatus
from cilia.runtime.configuration.config import load, settings_of
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.resources import EXAMPLES
from laboratory.kubernetes import gateway_api
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.ipam.pools import parse_pools
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.ignored import IgnoredObjects
from tests.kubernetes.installation.chart import Json, containers, environment, render, values
from tests.kubernetes.installation.test_chart import PROGRAMS
from tests.services.conftest import servers, stage  # noqa: F401
from tests.unit.cli.commands.test_migrate_values import EVERYTHING, converted

KINDS = {"CiliumFuture": "v2alpha1", "CiliumEnvoyConfig": "v2", "CiliumNodeConfig": "v2", "CiliumEndpointSlice": "v2"}


def manifest(kind: str, name: str, version: str = "v1", **fields: object) -> Json:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


@pytest.fixture(scope="module", autouse=True)
def cilium(apiserver: ApiServer) -> None:
    definitions = []
    for kind, version in KINDS.items():
        served = {"name": version, "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
        names = {"kind": kind, "plural": f"{kind.lower()}s"}
        spec = {"group": "cilium.io", "scope": "Cluster", "names": names, "versions": [served]}
        name = f"{names['plural']}.cilium.io"
        definitions.append(manifest("CustomResourceDefinition", name, "apiextensions.k8s.io/v1", spec=spec))
    apiserver.apply(*definitions)
    apiserver.kubectl("wait", "--for=condition=Established", "crd", "--all")
    config = {"ipam": "cluster-pool", "cluster-pool-ipv4-cidr": "10.7.0.0/16", "enable-ipsec": "true"}
    apiserver.apply(
        *(manifest("CiliumFuture", name, "cilium.io/v2alpha1") for name in "abcdef"),
        manifest("CiliumEnvoyConfig", "proxy", "cilium.io/v2"),
        manifest("CiliumEndpointSlice", "state", "cilium.io/v2"),
        manifest("ConfigMap", "cilium-config", data=config),
        manifest("Node", "node1"),
    )


def test_helm_values_converted_from_cilium_give_valid_component_settings(apiserver: ApiServer) -> None:
    done = apiserver.attempt("cilia", "migrate", "check", "-f", str(EXAMPLES / "migration"), "-o", "json")
    for given in (*json.loads(done.stdout)["values"].values(), converted(EVERYTHING).values):
        started = [(name, each) for name, _, each in containers(render(apiserver, values(**given))) if name in PROGRAMS]
        for name, container in started:
            config, variables = import_module(PROGRAMS[name]).Config, environment(container, "a", "192.0.2.1")
            loaded = load(config, (), variables)
            known = {setting.variable for setting in settings_of(config)}
            assert {each for each in variables if each.startswith("CILIA_")} <= known, name
            assert name != "ipam/ipam" or parse_pools(loaded.pools)


def test_migrate_check_command_reads_cilium_objects_and_config_from_cluster(apiserver: ApiServer) -> None:
    done = apiserver.attempt("cilia", "migrate", "check", "-o", "json")
    assert done.returncode == 1, done.stderr
    report = json.loads(done.stdout)
    failing = {each["subject"] for each in report["findings"] if each["support"] in ("unsupported", "unknown")}
    assert failing == {"CiliumEnvoyConfig proxy", "value enable-ipsec", *(f"CiliumFuture {at}" for at in "abcdef")}
    assert "Service default/kubernetes" in done.stdout
    assert report["values"]["default/cilium-config"]["ipam"]["ipv4"] == "10.7.0.0/16/24"


def test_migrate_cleanup_requires_cilium_pods_gone_and_deletes_own_pods_on_timeout(apiserver: ApiServer) -> None:
    """No kubelet runs here, so the pods stay pending."""
    for namespace in ("default", "kube-system"):
        apiserver.attempt("kubectl", "create", "serviceaccount", "default", f"--namespace={namespace}")
    clean = ("cilia", "migrate", "cleanup", "--yes", "--timeout=0.1")
    placed = '--overrides={"spec": {"nodeName": "node1"}}'
    apiserver.kubectl("run", "cilium", "--image=cilium", "--labels=k8s-app=cilium", placed)
    assert "still has a pod on node1" in apiserver.attempt(*clean, "--all-nodes").stderr
    assert "no such Linux node" in apiserver.attempt(*clean, "--node=node2").stderr
    apiserver.kubectl("delete", "pod", "cilium", "--force")
    done = apiserver.attempt(*clean, "--all-nodes")
    assert (done.returncode, "timed out in the state Pending" in done.stdout) == (1, True), done.stderr
    (pod,) = apiserver.get("pods", "--namespace=kube-system")["items"]
    assert (pod["spec"]["nodeName"], "deletionTimestamp" in pod["metadata"]) == ("node1", True)


async def test_cilia_status_lists_ignored_cilium_objects_with_helm_chart_rbac(
    apiserver: ApiServer,
    stage: Harness,  # noqa: F811
) -> None:
    objects = render(apiserver, values())
    apiserver.apply(objects["ServiceAccount/cilia-kubernetes"])
    token = apiserver.kubectl("create", "token", "cilia-kubernetes", f"--namespace={NAMESPACE}").strip()
    kubeconfig = str(apiserver.credentials.write_kubeconfig("ignored", apiserver.url, token))
    async with connect_api(ApiConfig(kubeconfig=kubeconfig)) as client:
        without_role = IgnoredObjects(client, ("CiliumEnvoyConfig", "CiliumNodeConfig"))
        await without_role.refresh()
    assert without_role.warnings == (
        "Cilia ignores CiliumFuture objects, and failed to check whether any exist: Forbidden",
    )
    apiserver.apply(*(each for each in objects.values() if "Role" in each["kind"]))

    async def warnings() -> list[str]:
        try:
            status = await stage.bus.request(stage.bus.subjects.request("kubernetes", "status"), Empty(), ReplicaStatus)
        except Unavailable:
            return []
        survey = StatusResponses(
            replicas={"kubernetes": [status]}, policies=None, nodes={}, agents={}, stale={}, findings={}
        )
        return [each.detail for each in check_control_plane(survey) if "ignores" in each.detail]

    async with stage.inside("kubernetes", api_kubeconfig=kubeconfig):
        assert await wait_until(warnings) == [
            "Cilia ignores CiliumEnvoyConfig proxy; see 'cilia migrate check'",
            "Cilia ignores CiliumFuture a, b, c, d, e and more; see 'cilia migrate check'",
        ]


async def test_admin_network_policies_are_reported_with_their_replacement(apiserver: ApiServer) -> None:
    crd = json.dumps(gateway_api.definition("ClusterNetworkPolicy", "v1alpha1"))
    apiserver.apply(json.loads(crd.replace("ClusterN", "AdminN").replace("clustern", "adminn")))
    apiserver.kubectl("wait", "--for=condition=Established", "crd", "--all")
    version = "policy.networking.k8s.io/v1alpha1"
    apiserver.apply({"apiVersion": version, "kind": "AdminNetworkPolicy", "metadata": {"name": "old"}})
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as client:
        await (ignored := IgnoredObjects(client, ())).refresh()
    assert "ignores AdminNetworkPolicy old; convert it to a ClusterNetworkPolicy" in ignored.warnings[0]
