"""Runs ``cilia migrate cleanup`` on Kubernetes nodes, in one short-lived pod per node."""

import json
import secrets
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import IPv4Network, IPv6Network, collapse_addresses
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cilia.cli.commands.kubernetes.programs import ProgramFailed, Programs
from cilia.cli.commands.migrate.cluster import AGENT_SELECTOR, list_objects
from cilia.cli.commands.output import inform
from cilia.client.formatting import count
from cilia.contracts.migration import CleanupItem, CleanupRequest, Outcome
from cilia.manifests.documents import Field
from cilia.migration.fields import list_at, text_at
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.text.lists import join_few

CLEANUP_PROGRAM: Final = "services.agent.programs.cilium_cleanup"
NAMESPACE: Final = "kube-system"
"""It exists before Cilia is installed, and admits privileged pods."""
LINUX_SELECTOR: Final = "--selector=kubernetes.io/os!=windows"
_RUN_LABEL: Final = "cilia.io/cilium-cleanup"
_CILIUM_NODES: Final = "ciliumnodes.cilium.io"
_POLL_SECONDS: Final = 1.0
_CONCURRENT_LOGS: Final = 8
_FINISHED_PHASES: Final = ("Succeeded", "Failed")


class CiliumStillRunning(Failure):
    """A node still has a pod of Cilium's agent."""

    def __init__(self, nodes: list[str]) -> None:
        super().__init__(
            f"Cilium's agent still has a pod on {join_few(nodes)}; uninstall Cilium first. Nothing was removed."
        )


class CleanupPods(NamedTuple):
    """How the pods are run."""

    programs: Programs
    image: str
    pull_secrets: Sequence[str]
    timeout_seconds: float


def clean_nodes(how: CleanupPods, names: Sequence[str], request: CleanupRequest) -> list[CleanupItem]:
    """Clean the named nodes, or else all, and delete the pods again.

    Raises:
        BadInput: A node does not exist.
        CiliumStillRunning: Cilium runs on one of the nodes, and this is not a dry run.
    """
    programs = Programs(how.programs.context, NAMESPACE)
    listed = programs.kubectl("get", "nodes", LINUX_SELECTOR, "--output=name")
    known = {each.partition("/")[2] for each in listed.split()}
    nodes = set(names) or known
    if unknown := sorted(nodes - known):
        raise BadInput(f"--node {join_few(unknown)}", "the cluster has no such Linux node")
    running = nodes & {text_at(at, "spec", "nodeName") for at in list_objects(programs, "pods", AGENT_SELECTOR)}
    if running and not request.is_dry_run:
        raise CiliumStillRunning(sorted(running))
    request = replace(request, pod_networks=request.pod_networks or _find_pod_networks(programs))
    run = secrets.token_hex(4)
    selector, spec = f"--selector={_RUN_LABEL}={run}", _pod_spec(how, request)
    metadata = {"generateName": "cilia-cilium-cleanup-", "labels": {_RUN_LABEL: run}}
    pods = [{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec | {"nodeName": at}} for at in nodes]
    inform(f"starting a cleanup pod in {NAMESPACE} on {count(len(nodes), 'node')}")
    try:
        programs.kubectl("create", "--filename=-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": pods}))
        found = _wait_for_pods(programs, selector, how.timeout_seconds)
        with ThreadPoolExecutor(_CONCURRENT_LOGS) as pool:
            results = pool.map(lambda node: _read_result(programs, node, found.get(node)), sorted(nodes))
            return [item for items in results for item in items]
    finally:
        programs.kubectl("delete", "pods", selector, "--wait=false")


def find_blocks(programs: Programs) -> list[str]:
    """Return the address blocks of all CiliumNodes."""
    if not programs.kubectl("get", "crd", _CILIUM_NODES, "--ignore-not-found", "--output=name"):
        return []
    return [text_at(cidr) for node in list_objects(programs, _CILIUM_NODES) for cidr in _blocks_of(node)]


def _find_pod_networks(programs: Programs) -> tuple[str, ...]:
    cidrs = find_blocks(programs)
    try:
        four = collapse_addresses(IPv4Network(each) for each in cidrs if ":" not in each)
        six = collapse_addresses(IPv6Network(each) for each in cidrs if ":" in each)
    except ValueError as error:
        raise BadInput(_CILIUM_NODES, f"{error}; pass --pod-network") from None
    return tuple(map(str, (*four, *six)))


def _blocks_of(node: Field) -> Iterator[Field]:
    yield from list_at(node, "spec", "ipam", "podCIDRs")
    for pool in list_at(node, "spec", "ipam", "pools", "allocated"):
        yield from list_at(pool, "cidrs")


def _pod_spec(how: CleanupPods, request: CleanupRequest) -> dict[str, object]:
    inside = replace(
        request,
        bpffs=f"/host{request.bpffs}",
        cgroup=f"/host{request.cgroup}",
        cni_directory=f"/host{request.cni_directory}",
    )
    mounts = {
        "bpffs": (request.bpffs, inside.bpffs, "Directory"),
        "cgroup": (request.cgroup, inside.cgroup, "Directory"),
        "cni": (request.cni_directory, inside.cni_directory, "Directory"),
        "xtables": ("/run/xtables.lock", "/run/xtables.lock", "FileOrCreate"),
    }
    container = {
        "name": "cleanup",
        "image": how.image,
        "command": ["python3", "-P", "-m", CLEANUP_PROGRAM, msgspec.json.encode(inside).decode()],
        "securityContext": {"privileged": True, "runAsUser": 0, "readOnlyRootFilesystem": True},
        "volumeMounts": [{"name": name, "mountPath": path} for name, (_, path, _) in mounts.items()],
    }
    return {
        "hostNetwork": True,
        "hostPID": True,  # to see a running agent
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "priorityClassName": "system-node-critical",
        "tolerations": [{"operator": "Exists"}],
        "imagePullSecrets": [{"name": each} for each in how.pull_secrets],
        "containers": [container],
        "volumes": [{"name": name, "hostPath": {"path": at, "type": kind}} for name, (at, _, kind) in mounts.items()],
    }


def _wait_for_pods(programs: Programs, selector: str, seconds: float) -> dict[str, Field]:
    """Return the pods by node, when all have finished or the time is over."""
    deadline, unfinished = time.monotonic() + seconds, ",".join(f"status.phase!={each}" for each in _FINISHED_PHASES)
    query = ("get", "pods", selector, f"--field-selector={unfinished}", "--output=name")
    while programs.kubectl(*query) and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
    return {text_at(at, "spec", "nodeName"): at for at in list_objects(programs, "pods", selector)}


def _read_result(programs: Programs, node: str, pod: Field | None) -> list[CleanupItem]:
    failure = partial(CleanupItem, Outcome.FAILED, "node", node, node=node)
    if pod is None:
        return [failure("the cleanup pod was deleted")]
    if (phase := text_at(pod, "status", "phase")) not in _FINISHED_PHASES:
        waiting = "".join(
            text_at(at, "state", "waiting", "reason") for at in list_at(pod, "status", "containerStatuses")
        )
        return [
            failure(
                f"the cleanup pod timed out in the state {waiting or phase}; see 'kubectl -n {NAMESPACE} get events'"
            )
        ]
    try:
        log = programs.kubectl("logs", text_at(pod, "metadata", "name"))
        return [replace(item, node=node) for item in msgspec.json.decode(log, type=list[CleanupItem])]
    except ProgramFailed as error:
        return [failure(f"failed to read the result of the cleanup pod ({phase}): {error}")]
    except msgspec.DecodeError:
        return [failure(log.strip().rpartition("\n")[2] or "the cleanup pod ended without a result")]
