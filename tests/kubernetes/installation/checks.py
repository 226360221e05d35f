"""Checks of the Kubernetes watcher and the certificate issuer, with the RBAC verbs that
each needs.
"""

import asyncio
import base64
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.contracts.ids import NodeName
from cilia.contracts.kinds import KINDS
from cilia.contracts.workloads import MACHINES, WORKLOADS, Machine, Workload, WorkloadKey
from cilia.runtime.errors import Unavailable
from laboratory.bgp.manifests import advertisement, cluster_config, l2_policy, peer_config
from laboratory.cluster_policies import cluster_policy
from laboratory.kubernetes.agents import agent, register
from laboratory.kubernetes.fake_api.objects import pod
from laboratory.wait import wait_until, wait_while
from services.kubernetes.api import resources as kinds
from services.kubernetes.api.client import Request
from services.kubernetes.api.resources import Resource
from services.kubernetes.api.writer import Patch
from services.kubernetes.definitions import own_policy
from services.kubernetes.definitions.resources import EDITION_LABEL
from services.kubernetes.enrolment.secrets import SECRETS
from services.kubernetes.nodes.marks import TAINT
from tests.kubernetes.installation.chart import Json
from tests.kubernetes.installation.check_run import CheckRun
from tests.kubernetes.installation.tokens import token_of
from tests.services.kubernetes.issuers import running_issuer
from tests.services.kubernetes.test_exports import ON, publish
from tests.services.kubernetes.test_workloads import subscribed
from tests.unit.model.egress import objects as egress

POLICY: Json = {"spec": {"endpointSelector": {}, "ingress": [{}]}}
PORTS = [{"port": 80}]
ANNOUNCING = (
    l2_policy(),
    cluster_config(),
    peer_config(),
    advertisement(),
    {"kind": "CiliumBGPNodeConfigOverride", "spec": {"bgpInstances": [{"name": "a"}]}},
)
REDIRECT = {
    "redirectFrontend": {"serviceMatcher": {"serviceName": "dns", "namespace": "default"}},
    "redirectBackend": {"localEndpointSelector": {}, "toPorts": [{"port": "53", "protocol": "UDP"}]},
}
IMPORTED: dict[Resource, tuple[str, Json]] = {
    kinds.IMPORTED["NetworkPolicy"]: ("default/", {"spec": {"podSelector": {}}}),
    kinds.IMPORTED["CiliumNetworkPolicy"]: ("default/", POLICY),
    kinds.IMPORTED["CiliumClusterwideNetworkPolicy"]: ("", POLICY),
    kinds.IMPORTED["ClusterNetworkPolicy"]: ("", {"spec": cluster_policy("")["spec"]}),
    kinds.IMPORTED["CiliumCIDRGroup"]: ("", {"spec": {"externalCIDRs": ["192.0.2.0/24"]}}),
    kinds.IMPORTED["CiliumLoadBalancerIPPool"]: ("", {"spec": {"blocks": [{"cidr": "198.51.100.0/24"}]}}),
    **{kinds.IMPORTED[each["kind"]]: ("", {"spec": each["spec"]}) for each in ANNOUNCING},
    kinds.IMPORTED["CiliumPodIPPool"]: ("", {"spec": {"ipv4": {"cidrs": ["10.77.0.0/16"], "maskSize": 24}}}),
    kinds.IMPORTED["CiliumLocalRedirectPolicy"]: ("default/", {"spec": REDIRECT}),
    kinds.IMPORTED[egress.KIND]: ("", {"spec": egress.manifest()["spec"]}),
    kinds.SERVICES: ("default/", {"spec": {"ports": PORTS}}),
    kinds.ENDPOINT_SLICES: (
        "default/",
        {
            "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.0.0.9"]}],
            "ports": PORTS,
        },
    ),
}
OWNERS = ("policy", "loadbalancer", "identity", "ipam")


async def an_object_comes_and_goes(kind: Resource, trial: CheckRun) -> None:
    place, body = IMPORTED[kind]
    await trial.watch(*OWNERS)
    await trial.create(kind, key := place + trial.name, body)
    await wait_until(lambda: trial.is_stored(kind, key))
    if "Valid" in KINDS[kind.kind].status:
        await trial.until(kind, key, lambda found: found.get("status", {}).get("conditions"))
    await trial.delete(kind, key)
    await wait_while(lambda: trial.is_stored(kind, key))


async def a_load_balancer_shows_its_address(trial: CheckRun) -> None:
    await trial.watch(*OWNERS)
    await trial.create(
        kinds.IMPORTED["CiliumLoadBalancerIPPool"], trial.name, IMPORTED[kinds.IMPORTED["CiliumLoadBalancerIPPool"]][1]
    )
    await trial.create(
        kinds.SERVICES, key := f"default/{trial.name}", {"spec": {"type": "LoadBalancer", "ports": PORTS}}
    )
    await trial.until(kinds.SERVICES, key, lambda found: found["status"]["loadBalancer"].get("ingress"))


async def a_policy_that_is_partly_enforced_has_an_event(trial: CheckRun) -> None:
    rule = {"toGroups": [{"aws": {"region": "west"}}]}
    await trial.watch(*OWNERS)
    await trial.create(
        kinds.IMPORTED["CiliumClusterwideNetworkPolicy"],
        trial.name,
        {"spec": {"endpointSelector": {}, "egress": [rule]}},
    )
    await trial.until(kinds.EVENTS, "default/", lambda found: trial.name in json.dumps(found))


async def a_pod_that_is_older_than_cilia_is_evicted(trial: CheckRun) -> None:
    key, owner = f"default/{trial.name}", {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "a", "uid": "a"}
    metadata = {"ownerReferences": [owner | {"controller": True}]}
    status = {"status": {"phase": "Running", "podIP": "10.0.0.9", "startTime": "2020-01-01T00:00:00Z"}}
    await trial.create(kinds.NODES, trial.name, {})
    await trial.create(kinds.PODS, key, pod(key, trial.name) | {"metadata": metadata})
    await trial.admin.call(
        Request("PATCH", kinds.PODS.path(key, "status"), body=status, content_type=Patch.MERGE), Json
    )
    await trial.watch("ipam", unmanaged_pods_restart="true", unmanaged_pods_interval_seconds="0.1")
    await trial.stack.enter_async_context(agent(trial.stage.bus, trial.name))
    await trial.until(kinds.PODS, key, lambda found: "deletionTimestamp" in found["metadata"])


async def agents_hear_of_labels(trial: CheckRun) -> None:
    def labels() -> tuple[object, ...]:
        row = table.rows("node1").get(WorkloadKey(NodeName("node1"), "default", trial.name), Workload("", (), ()))
        return dict(row.labels).get("v"), dict(row.namespace_labels).get(trial.name)

    await trial.watch()
    table = await trial.stack.enter_async_context(subscribed(trial.stage, WORKLOADS))
    await trial.create(kinds.PODS, key := f"default/{trial.name}", pod(key))
    for version in "12":
        await trial.patch(kinds.PODS, key, {"metadata": {"labels": {"v": version}}})
        await trial.patch(kinds.NAMESPACES, "default", {"metadata": {"labels": {trial.name: version}}})
        await wait_until(lambda: labels() == (version, version))  # noqa: B023


async def agents_hear_of_node_configs(trial: CheckRun) -> None:
    def overrides() -> list[str]:
        return [each.value for each in table.rows(trial.name).get(NodeName(trial.name), Machine()).overrides]

    kind, key = kinds.NODE_CONFIGS[0], f"{NAMESPACE}/{trial.name}"
    await trial.create(kinds.NODES, trial.name, {})
    await trial.watch(node_configs_namespace=NAMESPACE)
    table = await trial.stack.enter_async_context(subscribed(trial.stage, MACHINES, trial.name))
    await trial.create(kind, key, {"spec": {"nodeSelector": {}, "defaults": {}}})
    for mtu in ("1400", "1300"):
        await trial.patch(kind, key, {"spec": {"defaults": {"mtu": mtu}}})
        await wait_until(lambda: overrides() == [mtu])  # noqa: B023


async def a_node_is_untainted_and_leaves_with_its_object(trial: CheckRun) -> None:
    await trial.watch("ipam")
    await trial.create(kinds.NODES, trial.name, {"spec": {"taints": [{"key": TAINT, "effect": "NoSchedule"}]}})
    async with agent(trial.stage.bus, trial.name):
        await trial.until(kinds.NODES, trial.name, lambda found: TAINT not in json.dumps(found["spec"]))
        await trial.until(kinds.NODES, trial.name, lambda found: "NetworkUnavailable" in json.dumps(found["status"]))
    await trial.delete(kinds.NODES, trial.name)
    await wait_while(trial.stage.nodes)


async def definitions_are_made_and_upgraded(trial: CheckRun) -> None:
    """Check that the chart's service account can create and upgrade the CRDs."""
    missing, old = "ciliumnodes.cilium.io", "ciliumidentities.cilium.io"
    await trial.delete(kinds.DEFINITIONS, missing)
    await trial.until(kinds.DEFINITIONS, missing, lambda found: not found)
    await trial.patch(kinds.DEFINITIONS, old, {"metadata": {"labels": {EDITION_LABEL: "0"}}})
    await trial.watch()
    await trial.until(kinds.DEFINITIONS, missing, bool)
    await trial.until(kinds.DEFINITIONS, old, lambda found: found["metadata"]["labels"][EDITION_LABEL] != "0")


async def the_control_plane_policy_is_created(trial: CheckRun) -> None:
    trial.stack.push_async_callback(trial.delete, own_policy.POLICIES, own_policy.NAME)
    await trial.watch(helm_release="a/b", protected_ports="4222")
    await trial.until(own_policy.POLICIES, own_policy.NAME, bool)


async def the_disabled_control_plane_policy_is_deleted(trial: CheckRun) -> None:
    annotations = {"meta.helm.sh/release-namespace": "a", "meta.helm.sh/release-name": "b"}
    await trial.create(own_policy.POLICIES, own_policy.NAME, POLICY | {"metadata": {"annotations": annotations}})
    await trial.watch(helm_release="a/b")
    await trial.until(own_policy.POLICIES, own_policy.NAME, lambda found: not found)


async def an_export_is_made_mended_and_pruned(kind: Resource, trial: CheckRun) -> None:
    await trial.create(kinds.NODES, trial.name, {})
    await trial.create(kinds.PODS, of_pod := f"default/{trial.name}", pod(of_pod, trial.name))
    await trial.watch("ipam", "identity", **ON)
    row = await publish(trial.stage, await register(trial.stage.bus, trial.name), of_pod, 1, app=trial.name)
    key = {kinds.CILIUM_ENDPOINTS: of_pod, kinds.CILIUM_IDENTITIES: str(row.identity)}.get(kind, trial.name)
    trial.stack.push_async_callback(trial.delete, kind, key)
    found = await trial.until(kind, key, bool)
    await trial.patch(kind, key, {"metadata": {"labels": {"scribbled": "on"}}})
    await trial.until(kind, key, lambda now: now["metadata"]["labels"] == found["metadata"]["labels"])
    await trial.create(kind, stray := f"{key}0", found | {"metadata": {"labels": found["metadata"]["labels"]}})
    await trial.until(kind, stray, lambda now: not now)


async def secrets_are_made_and_mended(trial: CheckRun) -> None:
    trust, damage = f"{NAMESPACE}/cilia-trust", {"ca.crt": base64.b64encode(b"damaged").decode()}
    await trial.delete(SECRETS, trust)
    await trial.stack.enter_async_context(running_issuer(trial.kubeconfig, trial.stage.directory / trial.name))
    await trial.patch(SECRETS, trust, {"data": damage})
    await trial.until(SECRETS, trust, lambda found: found["data"] != damage)


async def a_node_is_enrolled_and_shut_out_with_its_object(trial: CheckRun) -> None:
    async def is_enrolled() -> bool:
        with suppress(Unavailable):
            return bool(await issuer.enrol(directory / "node", token))
        await asyncio.sleep(0.1)
        return False

    directory, token = trial.stage.directory / trial.name, token_of(trial.apiserver, "joiner")
    issuer = await trial.stack.enter_async_context(running_issuer(trial.kubeconfig, directory))
    await trial.create(kinds.NODES, "joiner", {})
    await wait_until(is_enrolled)
    await trial.delete(kinds.NODES, "joiner")
    await wait_while(lambda: "agent.joiner" in issuer.users)


class Check(NamedTuple):
    """A check, and what it needs of an account: resource -> verbs."""

    account: str
    run: Callable[[CheckRun], Awaitable[None]]
    needs: dict[str, str]


def _imported(kind: Resource) -> Check:
    status = {f"{kind.plural}/status": "patch"} if "Valid" in KINDS[kind.kind].status else {}
    return Check("kubernetes", partial(an_object_comes_and_goes, kind), {kind.plural: "get list watch", **status})


def _exported(kind: Resource) -> Check:
    verbs = "list watch create update delete"
    return Check("kubernetes", partial(an_export_is_made_mended_and_pruned, kind), {kind.plural: verbs})


_WATCHERS = (
    (definitions_are_made_and_upgraded, {"customresourcedefinitions": "get create update"}),
    (the_control_plane_policy_is_created, {own_policy.POLICIES.plural: "create patch", "clusterroles": "get"}),
    (the_disabled_control_plane_policy_is_deleted, {own_policy.POLICIES.plural: "delete"}),
    (a_pod_that_is_older_than_cilia_is_evicted, {"pods": "get", "pods/eviction": "create"}),
    (agents_hear_of_labels, {"pods": "list watch", "namespaces": "list watch"}),
    (agents_hear_of_node_configs, {"ciliumnodeconfigs": "list watch"}),
    (a_node_is_untainted_and_leaves_with_its_object, {"nodes": "get list watch patch", "nodes/status": "patch"}),
    (a_load_balancer_shows_its_address, {"services/status": "patch"}),
    (a_policy_that_is_partly_enforced_has_an_event, {"events": "create"}),
)
_ISSUERS = (
    (secrets_are_made_and_mended, {"secrets": "get create update"}),
    (a_node_is_enrolled_and_shut_out_with_its_object, {"nodes": "get list watch", "tokenreviews": "create"}),
)
EXPORTED = (kinds.CILIUM_ENDPOINTS, kinds.CILIUM_IDENTITIES, kinds.CILIUM_NODES)
CHECKS: dict[str, Check] = {
    **{run.__name__: Check("kubernetes", run, needs) for run, needs in _WATCHERS},
    **{f"a_{kind.kind}_comes_and_goes": _imported(kind) for kind in IMPORTED},
    **{f"a_{kind.kind}_is_made_mended_and_pruned": _exported(kind) for kind in EXPORTED},
    **{run.__name__: Check("issuer", run, needs) for run, needs in _ISSUERS},
}
