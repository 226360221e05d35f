"""Builds the command lines that run a local cluster's control plane as one process per replica."""

import sys
from typing import Final

from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.processes import HEALTH_FLAG, SERVICES

CONTROL_PLANE: Final = "service/control-plane"
MERGED_COMPONENTS: Final = (*SERVICES, "hubble")
"""mesh keeps its own process, because it starts only when another cluster is connected."""
FIRST_HEALTH_PORT: Final = 9090

Commands = dict[str, tuple[str, tuple[str, ...]]]


def merge_components(layout: Layout, commands: Commands, replicas: int) -> Commands:
    """Return the cluster's commands with ``cilia-control-plane`` in place of the components."""
    rest = dict(commands)
    merged: Commands = {}
    for replica in range(1, replicas + 1):
        names = [name for name in MERGED_COMPONENTS if f"service/{name}-{replica}" in rest]
        command = [sys.executable, "-P", "-m", "services.control_plane", "--components", ",".join(names)]
        command += [HEALTH_FLAG, f"{layout.hub_address}:{FIRST_HEALTH_PORT + replica - 1}"]
        for name in names:
            _, separate = rest.pop(f"service/{name}-{replica}")
            words = separate[separate.index(f"services.{name}") + 1 :]
            for flag, value in zip(words[::2], words[1::2], strict=True):
                command += [f"--{name}.{flag.removeprefix('--')}", value]
        merged[f"{CONTROL_PLANE}-{replica}"] = (layout.hub, tuple(command))
    return merged | rest
