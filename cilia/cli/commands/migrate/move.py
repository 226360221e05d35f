"""``cilia migrate node``: moves one drained node from Cilium to Cilia, or back.

The Node's label records the progress, so repeating the command resumes an interrupted move::

    no label -> none -> cilia                 to Cilia
    cilia -> none -> cilium -> no label       back
"""

import argparse
import json
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from cilia.cli.commands.arguments import Parsers, add_seconds, command
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.programs import Deadline, ProgramFailed, Programs, programs_for
from cilia.cli.commands.migrate.cluster import list_objects
from cilia.cli.commands.migrate.nodes import CleanupPods, clean_nodes
from cilia.cli.commands.migrate.status import read_mixed_cluster
from cilia.cli.commands.output import inform, warn
from cilia.contracts.migration import NETWORK_LABEL, CleanupRequest, NodeNetwork, Outcome
from cilia.manifests.documents import Field
from cilia.migration.fields import child, text_at
from cilia.migration.progress import (
    MixedCluster,
    agent_network,
    find_obstacles,
    is_daemon,
    is_ready,
    needs_network,
    preparation_step,
)
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.text.lists import join_few

L2_LEASE_PREFIX: Final = "cilium-l2announce-"
L2_FAILOVER_SECONDS: Final = 20.0
"""Time in which another node takes over an L2 announcement, with Cilium's default settings."""
_EXAMPLES: Final = """\
  cilia migrate node node1
  cilia migrate node node1 --back
"""


class MoveStopped(Failure):
    """A step of the move has failed, or has not finished in time."""

    def __init__(self, node: str, reason: str) -> None:
        super().__init__(f"the move of {node} has stopped: {reason}. Keep it cordoned, and repeat the command")


def add_subcommand(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(subcommands, "node", move_node, "move a drained node from Cilium to Cilia, or back", _EXAMPLES)
    parser.add_argument("name", metavar="NODE", help="name of the Kubernetes Node")
    parser.add_argument("--back", action="store_true", help="return the node to Cilium")
    add_seconds(parser, "--timeout", 600.0, "total time to wait (default %(default)s)")


def move_node(arguments: argparse.Namespace) -> None:
    """Check the cluster and the node, and move the node."""
    programs, name = programs_for(cluster_named(arguments)), arguments.name
    cluster = read_mixed_cluster(programs, f"--field-selector=spec.nodeName={name}")
    node = next((each for each in cluster.nodes if text_at(each, "metadata", "name") == name), None)
    if node is None:
        raise BadInput(f"node {name}", "the cluster has no such Linux node")
    label = text_at(node, "metadata", "labels", NETWORK_LABEL)
    is_switched = label in (("", NodeNetwork.CILIUM) if arguments.back else (NodeNetwork.CILIA,))
    if not is_switched:
        _check_move(cluster, node, is_back=arguments.back)
    move = _Move(programs, name, Deadline(arguments.timeout), arguments.timeout)
    if arguments.back:
        move.to_cilium(is_switched=is_switched)
    else:
        move.to_cilia(cluster, is_switched=is_switched)
    inform(f"{name} runs {'Cilium' if arguments.back else 'Cilia'}; 'kubectl uncordon {name}' lets it take pods again")


def _check_move(cluster: MixedCluster, node: Field, *, is_back: bool) -> None:
    name = text_at(node, "metadata", "name")
    if step := preparation_step(cluster):
        raise Failure(f"{name} was not changed; first {step}")
    if not is_back and (obstacles := list(find_obstacles(cluster))):
        raise Failure(f"{name} was not changed, because it would not work with Cilium's nodes: {'; '.join(obstacles)}")
    pods = [_key_of(each) for each in cluster.pods if needs_network(each) and not is_daemon(each)]
    if pods or not child(node, "spec", "unschedulable").value:
        reason = f"{join_few(pods)} would lose the network" if pods else "it is not cordoned"
        raise Failure(f"{name} was not changed, because {reason}; run 'kubectl drain {name} --ignore-daemonsets'")


@dataclass(frozen=True, slots=True)
class _Move:
    programs: Programs
    node: str
    deadline: Deadline
    pod_seconds: float

    def to_cilia(self, cluster: MixedCluster, *, is_switched: bool) -> None:
        if not is_switched:
            self._stop_agents()
            self._wait_for_announcements(cluster)
            self._remove_cilium(cluster)
            self._label(NodeNetwork.CILIA)
        self._wait_for_agent(NodeNetwork.CILIA)

    def to_cilium(self, *, is_switched: bool) -> None:
        if not is_switched:
            self._stop_agents()
            self._remove_cilia()
            self._label(NodeNetwork.CILIUM)
        self._wait_for_agent(NodeNetwork.CILIUM)
        self.programs.kubectl("label", "node", self.node, f"{NETWORK_LABEL}-")

    def _stop_agents(self) -> None:
        """Stop the agent, and then the pods of DaemonSets, whose network still works.

        Their successors cannot start before the next agent is ready.
        """
        inform(f"stopping the agent on {self.node}")
        self._label(NodeNetwork.NONE)
        self._wait("its agent has not stopped", lambda pods: not any(map(self._is_network_daemon, pods)))
        old = [
            each
            for each in self._pods()
            if needs_network(each) and is_daemon(each) and text_at(each, "status", "podIP")
        ]
        for pod in old:
            where = replace(self.programs, namespace=text_at(pod, "metadata", "namespace"))
            where.kubectl("delete", "pod", text_at(pod, "metadata", "name"), "--wait=false", "--ignore-not-found")
        uids = {text_at(each, "metadata", "uid") for each in old}
        self._wait(
            "the pods of its DaemonSets have not stopped",
            lambda pods: not any(needs_network(each) and text_at(each, "metadata", "uid") in uids for each in pods),
        )

    def _is_network_daemon(self, pod: Field) -> bool:
        is_own = text_at(pod, "metadata", "namespace") == self.programs.namespace and is_daemon(pod)
        component = text_at(pod, "metadata", "labels", "app.kubernetes.io/component")
        return bool(agent_network(pod, self.programs.namespace)) or (is_own and component in ("bgp", "dns", "proxy"))

    def _wait_for_announcements(self, cluster: MixedCluster) -> None:
        """Let Cilium move this node's L2 announcements away, while the node still serves them."""
        if cluster.config is None or cluster.setting("enable-l2-announcements") != "true":
            return
        beside = f"--field-selector=metadata.namespace={text_at(cluster.config, 'metadata', 'namespace')}"
        for _ in Deadline(L2_FAILOVER_SECONDS).attempts():
            leases = list_objects(self.programs, "leases", beside)
            ours = (each for each in leases if text_at(each, "metadata", "name").startswith(L2_LEASE_PREFIX))
            if all(text_at(each, "spec", "holderIdentity") not in ("", self.node) for each in ours):
                time.sleep(1)  # the new holder sends its gratuitous ARP
                return

    def _remove_cilium(self, cluster: MixedCluster) -> None:
        inform(f"removing Cilium from {self.node}")
        assert cluster.values is not None
        paths, spec = child(cluster.values, "agent", "paths"), self._agent_spec()
        request = CleanupRequest(
            bpffs=text_at(paths, "bpffs"),
            cgroup=text_at(paths, "cgroup"),
            cni_directory=text_at(paths, "cniConfiguration"),
            pod_networks=(),
            is_dry_run=False,
        )
        secrets = tuple(each["name"] for each in spec.get("imagePullSecrets") or ())
        pods = CleanupPods(self.programs, spec["containers"][0]["image"], secrets, self.pod_seconds)
        items = clean_nodes(pods, [self.node], request)
        for item in (each for each in items if each.outcome is Outcome.KEPT):
            warn(f"kept the {item.kind} {item.name}: {item.reason}")
        if failed := [f"{each.kind} {each.name}: {each.reason}" for each in items if each.outcome is Outcome.FAILED]:
            raise MoveStopped(self.node, f"failed to remove {'; '.join(failed)}")

    def _remove_cilia(self) -> None:
        """Run ``cilia-agent-teardown`` in a pod that has the agent's settings and directories."""
        inform(f"removing Cilia from {self.node}")
        spec = self._agent_spec()
        agent = {key: value for key, value in spec["containers"][0].items() if not key.endswith("Probe")}
        mounts = [
            each | {"readOnly": False} if each["name"] == "cni-programs" else each for each in agent["volumeMounts"]
        ]
        teardown = agent | {"command": ["cilia-agent-teardown"], "volumeMounts": mounts, "ports": []}
        spec |= {"nodeName": self.node, "nodeSelector": {}, "affinity": {}, "restartPolicy": "Never"}
        spec |= {"initContainers": [], "containers": [teardown]}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "cilia-teardown-"}, "spec": spec}
        name = self.programs.kubectl("create", "--filename=-", "--output=name", text=json.dumps(pod)).strip()
        try:
            for _ in self.deadline.attempts():
                phase = self.programs.kubectl("get", name, "--output=jsonpath={.status.phase}")
                if phase == "Succeeded":
                    return
                if phase == "Failed":
                    raise MoveStopped(self.node, self.programs.kubectl("logs", name, "--tail=5").strip())
            raise MoveStopped(self.node, f"{name} has not finished in time")
        finally:
            self.programs.kubectl("delete", name, "--wait=false")

    def _agent_spec(self) -> dict[str, Any]:
        spec: dict[str, Any] = self.programs.get(dict, "daemonset/cilia-agent")["spec"]["template"]["spec"]
        return spec

    def _wait_for_agent(self, network: NodeNetwork) -> None:
        inform(f"waiting for {network.title()}'s agent on {self.node}")
        self._wait(
            f"{network.title()}'s agent is not ready",
            lambda pods: any(
                agent_network(each, self.programs.namespace) is network and is_ready(each) for each in pods
            ),
        )

    def _wait(self, problem: str, is_done: Callable[[list[Field]], bool]) -> None:
        for _ in self.deadline.attempts():
            with suppress(ProgramFailed):  # the API server may run on this node
                if is_done(self._pods()):
                    return
        raise MoveStopped(self.node, problem)

    def _pods(self) -> list[Field]:
        return list_objects(self.programs, "pods", f"--field-selector=spec.nodeName={self.node}")

    def _label(self, network: NodeNetwork) -> None:
        self.programs.kubectl("label", "node", self.node, f"{NETWORK_LABEL}={network}", "--overwrite")


def _key_of(pod: Field) -> str:
    return f"{text_at(pod, 'metadata', 'namespace')}/{text_at(pod, 'metadata', 'name')}"
