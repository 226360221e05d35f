"""Explains from Kubernetes' objects why Cilia's pods are not ready. It needs no NATS connection."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from cilia.cli.commands.kubernetes.objects import ApiStruct, Items
from cilia.cli.commands.kubernetes.pods import Pod, find_pods
from cilia.cli.commands.kubernetes.programs import ProgramFailed, Programs
from cilia.cli.commands.kubernetes.servers import read_servers
from cilia.runtime.errors import Failure

MAX_PODS: Final = 3
"""Number of pods that are described for each component."""
PROBE: Final = """
import http.client, sys
connection = http.client.HTTPConnection(sys.argv[1], int(sys.argv[2]), timeout=3)
connection.request("GET", sys.argv[3])
print(connection.getresponse().read(1000).decode(errors="replace"))
"""
"""Runs in the pod, because the user's machine may have no route to the probe's port."""


class _Event(ApiStruct, frozen=True):
    message: str = ""
    last_timestamp: str | None = None


def describe_servers(programs: Programs) -> list[str]:
    """Return why no NATS server may respond; nothing if Kubernetes cannot be read either."""
    try:
        pods, servers = find_pods(programs, "server"), read_servers(programs)
    except Failure:
        return []
    found = describe_unready(programs, pods)
    if servers is not None and not servers.etcd:
        found.insert(0, "the manager is building a new etcd; running pods keep their network meanwhile")
    if not pods:
        found.append(f"namespace {programs.namespace} has no pod of cilia-server")
    nodes = ", ".join(sorted(pod.spec.node_name for pod in pods))
    return found or [f"the server pods on {nodes} are reported ready; check the route and the firewall to these nodes"]


def describe_unready(programs: Programs, pods: Iterable[Pod]) -> list[str]:
    """Return the node and the reason for the first few pods that are not ready."""
    unready = [pod for pod in pods if not pod.is_ready]
    lines = [f"{_locate(pod)}: {' '.join(_find_reason(programs, pod).split())}" for pod in unready[:MAX_PODS]]
    if len(unready) > MAX_PODS:
        lines.append(f"{len(unready)} pods are not ready in total")
    return lines


def _locate(pod: Pod) -> str:
    return f"pod {pod.metadata.name} " + (f"on node {pod.spec.node_name}" if pod.spec.node_name else "is pending")


def _find_reason(programs: Programs, pod: Pod) -> str:
    if pod.metadata.deletion_timestamp:
        return "it is still terminating; if the node is gone for good, remove it with 'kubectl delete node'"
    return _read_status(pod) or _read_health(programs, pod) or _read_warning(programs, pod) or "it is not ready"


def _read_status(pod: Pod) -> str:
    """Return the scheduler's reason, or the reason why a container cannot run."""
    for condition in pod.status.conditions:
        if condition.type == "PodScheduled" and condition.status == "False":
            return condition.message
    for container in (*pod.status.init_container_statuses, *pod.status.container_statuses):
        state = container.state.waiting or container.state.terminated
        if state and state.reason not in ("PodInitializing", "ContainerCreating", "Completed"):
            ended = container.state.terminated or container.last_state.terminated
            last_line = (ended or state).message.strip().rpartition("\n")[2]
            return ": ".join(filter(None, (f"container {container.name}", state.reason, last_line)))
    return ""


def _read_health(programs: Programs, pod: Pod) -> str:
    """Repeat a failing readiness probe, because kubelet's event omits the response's text."""
    failing = {each.name for each in pod.status.container_statuses if each.started and not each.ready}
    for container in pod.spec.containers:
        probe = container.readiness_probe.http_get
        if container.name in failing and probe and not probe.host:
            port = next((each.container_port for each in container.ports if each.name == probe.port), probe.port)
            script = ("python3", "-c", PROBE, pod.status.address, str(port), probe.path)
            with suppress(ProgramFailed):
                return programs.kubectl("exec", pod.metadata.name, f"--container={container.name}", "--", *script)
    return ""


def _read_warning(programs: Programs, pod: Pod) -> str:
    selector = f"--field-selector=type=Warning,involvedObject.name={pod.metadata.name}"
    try:
        events = programs.get(Items[_Event], "events", selector).items
    except ProgramFailed:
        return ""
    return max(events, key=lambda each: each.last_timestamp or "", default=_Event()).message
