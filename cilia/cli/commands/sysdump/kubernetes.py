"""Collects Kubernetes' view of the installation, which is available even if NATS is not."""

import asyncio
from typing import Final

from cilia.cli.commands.kubernetes.pods import ALL_COMPONENTS, COMPONENT_LABEL
from cilia.cli.commands.kubernetes.programs import Programs
from cilia.cli.commands.sysdump.collection import Collection
from cilia.contracts.servers import SERVERS_CONFIG_MAP

_LOG_OPTIONS: Final = ("--all-containers", "--prefix", "--timestamps", "--ignore-errors", "--tail=2000")
COMMANDS: Final = {
    "workloads.txt": ("get", "deployments,daemonsets,pods,leases", ALL_COMPONENTS, "--output=wide"),
    "events.txt": ("get", "events", "--output=wide"),
    "servers.yaml": ("get", f"configmap/{SERVERS_CONFIG_MAP}", "--ignore-not-found", "--output=yaml"),
    "servers.log": ("logs", f"{ALL_COMPONENTS},{COMPONENT_LABEL} in (server,nats,etcd)", *_LOG_OPTIONS),
}
"""File name -> kubectl's arguments. None reads a Secret or a pod's environment."""


async def collect_kubernetes(programs: Programs, collection: Collection) -> None:
    """Add the output of each command."""
    kubectl = programs.with_timeout(collection.seconds).kubectl
    await asyncio.gather(
        *(collection.add(f"kubernetes/{name}", asyncio.to_thread(kubectl, *words)) for name, words in COMMANDS.items())
    )
