"""Helpers that call the agent's CNI handler with in-memory dependencies."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from services.agent.core.endpoint.removals import RemovalQueue
from services.agent.core.endpoint.store import Pod
from services.agent.features.cni.deletions import SavedDeletions
from services.agent.features.cni.plugin import Plugin
from services.agent.features.workloads.pods import KubernetesPods
from tests.unit.agent.core.endpoint.node import NETNS, Node


class CniResult(NamedTuple):
    """Exit status and document of a call; an empty one where nothing was printed."""

    status: int
    document: dict[str, Any]


class Runtime:
    """A node and the runtime that calls the plugin there.

    Attributes:
        broken: Fault of every link.
    """

    def __init__(self, directory: Path, pods: KubernetesPods | None = None) -> None:
        self.node = Node()
        self.broken = ""
        self.deletions = SavedDeletions(directory)
        self.removals = RemovalQueue(self.node.lifecycle.finish_removal)
        self.plugin = Plugin(
            self.node.endpoints,
            self.node.lifecycle,
            self.removals,
            self.deletions,
            check_link=self._check_link,
            has_process=self._has_process,
            pods=pods,
        )

    async def _check_link(self, _pod: Pod) -> str:
        return self.broken

    async def _has_process(self, _pod: Pod) -> bool:
        return False

    async def call(self, command: str, container: str = "one", /, *, arguments: str = "", **members: Any) -> CniResult:
        """Call the plugin for a container, with more members of the configuration."""
        environment = environment_of(command, container, arguments)
        configuration = {"cniVersion": "1.0.0", "name": "cilia", "type": "cilia-cni", **members}
        status, output = await self.plugin.handle_request(environment, json.dumps(configuration).encode())
        return CniResult(status, json.loads(output or b"{}"))

    def pods(self) -> dict[str, Pod]:
        """Return the pods that aren't going, by attachment."""
        return {pod.attachment: pod for pod in self.node.endpoints if not pod.disconnecting}


def environment_of(command: str, container: str, arguments: str = "") -> Mapping[str, str]:
    """Return the variables of a call."""
    return {
        "CNI_COMMAND": command,
        "CNI_CONTAINERID": container,
        "CNI_NETNS": NETNS,
        "CNI_IFNAME": "eth0",
        "CNI_ARGS": arguments,
    }


def message(command: str, container: str) -> bytes:
    """Return a call as the plugin sends it, or keeps it."""
    variables = "".join(f"{name}={value}\0" for name, value in environment_of(command, container).items()).encode()
    configuration = b'{"cniVersion": "1.0.0", "name": "cilia"}'
    return b"%d %d\n%s%s" % (len(variables), len(configuration), variables, configuration)
