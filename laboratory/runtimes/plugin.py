"""Calls a CNI plugin for tests, as libcni's cnitool does.

The plugin receives CNI_* variables and a configuration on stdin, and prints its result on stdout.
"""

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.runtime.net.netns import inside
from services.agent.features.cni.installation import PROGRAM

DEBIANS: Final = Path("/usr/lib/cni")
"""Directory of Debian's containernetworking-plugins."""
NOTHING: Final[Mapping[str, Any]] = {}


class Answer(NamedTuple):
    """A plugin's exit status and output."""

    status: int
    output: bytes

    @property
    def document(self) -> dict[str, Any]:
        """The one document that it printed."""
        document: dict[str, Any] = json.loads(self.output)
        return document


class Plugin:
    """A plugin with its configuration, in a node's network namespace.

    Args:
        network: Name of the network namespace.
        prefix: A wrapper command, such as ``nsenter`` with its arguments.
    """

    def __init__(
        self, program: Path, configuration: Mapping[str, Any], network: str, prefix: tuple[str, ...] = ()
    ) -> None:
        self.program = program
        self.configuration = {"cniVersion": "1.0.0", "name": "cilia", "type": program.name, **configuration}
        self.prefix = prefix
        self._network = network

    def environment(self, command: str, container: str, netns: str) -> dict[str, str]:
        """Return the CNI environment variables of a call, including empty ones."""
        return {
            "CNI_COMMAND": command,
            "CNI_CONTAINERID": container,
            "CNI_NETNS": netns and str(netns_path(netns)),
            "CNI_IFNAME": "eth0",
            "CNI_PATH": f"{self.program.parent}:{DEBIANS}",
        }

    def call(
        self,
        command: str,
        container: str = "",
        netns: str = "",
        *,
        configuration: Mapping[str, Any] = NOTHING,
        environment: Mapping[str, str] = NOTHING,
    ) -> Answer:
        """Call the plugin for a container and the name of its network namespace.

        Args:
            configuration: Members besides its own.
            environment: Variables besides those that follow from the other arguments.
        """
        given = json.dumps({**self.configuration, **configuration}).encode()
        return self.call_plainly({**self.environment(command, container, netns), **environment}, given)

    def call_plainly(self, environment: Mapping[str, str], given: bytes) -> Answer:
        """Call the plugin with only these variables and PATH, and with arbitrary bytes on stdin."""
        with self.start(environment) as process:
            output, _ = process.communicate(given)
        return Answer(process.returncode, output)

    def start(self, environment: Mapping[str, str]) -> "subprocess.Popen[bytes]":
        """Start the plugin, which waits for its configuration."""
        path = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
        with inside(netns_path(self._network)):
            return subprocess.Popen(
                [*self.prefix, str(self.program)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env={**path, **environment},
            )


def cilia_cni(layout: Layout, node: str) -> Plugin:
    """Return Cilia's plugin, configured as a node's agent configures it."""
    socket, deletions = layout.agent_socket(node).with_suffix(".cni"), layout.node_state(node) / "deletions"
    return Plugin(PROGRAM, {"socket": str(socket), "deletions": str(deletions)}, layout.namespace(node))
