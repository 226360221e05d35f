"""The chart's service accounts can make the writes that Cilia needs, and none that gives root."""

import re
from contextlib import asynccontextmanager
from copy import deepcopy

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from laboratory.wait import wait_until
from services.kubernetes.api import resources
from services.kubernetes.api.client import JSON, Request, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.errors import Rejected
from services.kubernetes.api.objects import Part
from services.kubernetes.definitions.resources import DEFINITIONS
from services.kubernetes.manager.leader import LEASES
from services.kubernetes.manager.members import _rescue_pod
from services.kubernetes.manager.objects import MERGE_PATCH, REPLICA_SETS
from services.kubernetes.manager.record import Member
from services.kubernetes.manager.refresh import ANNOTATION
from services.kubernetes.manager.scaling import DESIRED_REPLICAS
from services.kubernetes.nodes.marks import TAINT
from tests.kubernetes.installation.chart import render

HERE = f"{NAMESPACE}/"
PODS = resources.PODS.path(HERE)
MANY_VALUES = {
    "apiServers": ["https://192.0.2.1:6443"],
    "images": {"pullSecrets": ["registry"]},
    "podAnnotations": {"team": "a"},
    "etcd": {"quotaBytes": 8 << 30},
    "prometheus": {"tls": {"enabled": True, "existingSecret": "metrics", "mtls": {"enabled": True, "name": "ca"}}},
}
CHANGES_OF_THE_RESCUE_POD = [
    ("metadata.name", "other"),
    ("metadata.labels", {"app.kubernetes.io/name": "cilia", "app.kubernetes.io/component": "agent"}),
    ("spec.hostPID", True),
    ("spec.serviceAccountName", "cilia-kubernetes"),
    ("spec.securityContext.runAsUser", 0),
    ("spec.containers.0.image", "other"),
    ("spec.containers.0.args", ["--help"]),
    ("spec.containers.0.command.0", "sh"),
    ("spec.containers.0.env.0", {"name": "PYTHONPATH", "value": "/etcd"}),
    ("spec.containers.0.lifecycle", {"postStart": {"exec": {"command": ["true"]}}}),
    ("spec.containers.0.livenessProbe", {"exec": {"command": ["true"]}}),
    ("spec.containers.0.securityContext.capabilities.add", ["SYS_PTRACE"]),
    ("spec.containers.0.terminationMessagePath", "/etcd/data/member"),
    ("spec.containers.0.volumeMounts.0.subPath", "data"),
    ("spec.initContainers.0.image", "other"),
    ("spec.initContainers.0.securityContext", {"privileged": True}),
    ("spec.volumes.0", lambda volume: {"name": volume["name"], "hostPath": {"path": "/"}}),
    ("spec.containers", lambda some: [*some, {"name": "more", "image": "other"}]),
]


@asynccontextmanager
async def acting_as(apiserver, account):
    """Yield a function that tries a write without storing it, and returns whether it passes."""
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig_for(NAMESPACE, account)))) as client:

        async def may(method, path, body=None):
            content_type = MERGE_PATCH if method == "PATCH" else JSON
            try:
                await client.call(Request(method, path, {"dryRun": "All"}, body, content_type), Part)
            except Rejected as error:
                refusal = str(error)
            else:
                return True
            assert re.search("denied request: (the |a rescue |.* no such key)", refusal), refusal
            return False

        yield may


def install(apiserver, given):
    objects = render(apiserver, given)
    apiserver.apply(*objects.values())
    return objects


def changed(body, path, value):
    copy = at = deepcopy(body)
    *parents, last = (int(each) if each.isdecimal() else each for each in path.split("."))
    for key in parents:
        at = at[key]
    at[last] = value(at[last]) if callable(value) else value
    return copy


@pytest.mark.parametrize("given", [{}, MANY_VALUES])
async def test_manager_creates_the_rescue_pod_and_no_other(apiserver, given):
    install(apiserver, given)
    deployment = apiserver.get("deployment/cilia-server", f"--namespace={NAMESPACE}")
    pod = _rescue_pod(deployment, Member(address="192.0.2.1", node="node1"))
    async with acting_as(apiserver, "cilia-issuer") as may:

        async def is_in_effect():
            return await may("POST", PODS, pod) and not await may("POST", PODS, changed(pod, "spec.hostIPC", True))

        await wait_until(is_in_effect, seconds=30)
        assert not [each for each, to in CHANGES_OF_THE_RESCUE_POD if await may("POST", PODS, changed(pod, each, to))]


async def test_manager_only_annotates_and_deletes_its_own_pods(apiserver):
    objects = install(apiserver, {})
    for name, workload in (("agent", "DaemonSet/cilia-agent"), ("server", "Deployment/cilia-server")):
        spec, about = objects[workload]["spec"], {"name": name, "namespace": NAMESPACE}
        about |= spec["template"]["metadata"]
        apiserver.apply({"apiVersion": "v1", "kind": "Pod", "metadata": about, "spec": spec["template"]["spec"]})
    spec = {key: spec[key] for key in ("selector", "template")}
    apiserver.apply({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": about, "spec": spec})
    apiserver.kubectl("run", "other", "--image=other", f"--namespace={NAMESPACE}")
    agent, server, other = (resources.PODS.path(HERE + each) for each in ("agent", "server", "other"))
    replicas = REPLICA_SETS.path(f"{HERE}server")
    containers = apiserver.get("pod/agent", f"--namespace={NAMESPACE}")["spec"]["containers"]
    async with acting_as(apiserver, "cilia-issuer") as may:

        async def refuses_deletion():
            return not await may("DELETE", other)

        await wait_until(refuses_deletion, seconds=30)
        assert not await may("DELETE", agent)
        assert await may("DELETE", server)
        for path, key, is_allowed in (
            *((agent, ANNOTATION, True), (other, ANNOTATION, False), (agent, "other", False)),
            *((replicas, DESIRED_REPLICAS, True), (replicas, "other", False)),
        ):
            assert await may("PATCH", path, {"metadata": {"annotations": {key: "1"}}}) is is_allowed
        assert not await may("PATCH", agent, {"metadata": {"labels": {"app.kubernetes.io/component": "server"}}})
        assert not await may("PATCH", agent, {"spec": {"containers": changed(containers, "0.image", "other")}})
        assert not await may("PATCH", replicas, {"spec": {"template": {"spec": {"hostPID": True}}}})


async def test_manager_creates_only_its_own_secrets_config_map_and_lease(apiserver):
    install(apiserver, {})
    secrets, config_maps = resources.SECRETS.path(HERE), resources.CONFIG_MAPS.path(HERE)
    leases = LEASES.path(HERE)
    about = {"name": "cilia-saved-a7", "annotations": {"kubernetes.io/service-account.name": "cilia-kubernetes"}}
    async with acting_as(apiserver, "cilia-issuer") as may:

        async def refuses_token():
            return not await may("POST", secrets, {"metadata": about, "type": "kubernetes.io/service-account-token"})

        await wait_until(refuses_token, seconds=30)
        for path, own, other in (
            (secrets, "cilia-saved-a7", "sh.helm.release.v1.cilia.v9"),
            (secrets, "cilia-authority", "cilia-authority-2"),
            (config_maps, "cilia-servers", "cilium-flowlog-config"),
            (leases, "cilia-manager", "other"),
        ):
            assert [await may("POST", path, {"metadata": {"name": each}}) for each in (own, other)] == [True, False]


async def test_kubernetes_component_changes_only_its_own_marks_of_nodes_and_its_own_definitions(apiserver):
    install(apiserver, {})
    own, dedicated = ({"key": key, "effect": "NoSchedule"} for key in (TAINT, "dedicated"))
    ready, network = ({"type": each, "status": "False"} for each in ("Ready", "NetworkUnavailable"))
    about = {"metadata": {"name": "node1"}, "spec": {"taints": [dedicated, own]}, "status": {"conditions": [ready]}}
    apiserver.apply({"apiVersion": "v1", "kind": "Node", **about})
    taints = apiserver.get("node/node1")["spec"]["taints"]  # the API server has added one
    node, status, definitions = resources.NODES.path("node1"), resources.NODES.path("node1", "status"), DEFINITIONS[0]
    async with acting_as(apiserver, "cilia-kubernetes") as may:

        async def refuses_label():
            return not await may("PATCH", node, {"metadata": {"labels": {"trusted": "true"}}})

        await wait_until(refuses_label, seconds=30)
        for path, patch, is_allowed in (
            (node, {"spec": {"taints": [each for each in taints if each != own]}}, True),
            (node, {"spec": {"taints": [each for each in taints if each != dedicated]}}, False),
            (node, {"spec": {"unschedulable": True}}, False),
            (status, {"status": {"conditions": [ready, network]}}, True),
            (status, {"status": {"conditions": [network]}}, False),
            (status, {"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.9"}]}}, False),
            (status, {"metadata": {"labels": {"trusted": "true"}}}, False),
        ):
            assert await may("PATCH", path, patch) is is_allowed, patch
        manifest = definitions.manifest()
        name = manifest["metadata"]["name"].replace("cilium.io", "example.com")
        foreign = changed(changed(manifest, "spec.group", "example.com"), "metadata.name", name)
        assert await may("POST", resources.DEFINITIONS.path(), manifest)
        assert not await may("POST", resources.DEFINITIONS.path(), foreign)
