"""Applies the labels and podCIDRs of this node's Kubernetes Node object, and caches them on disk.

With the cache, a restarted agent can register the node unchanged while the kubernetes component is
down. Without the cache, the agent waits for the Node object. It would otherwise register without
labels, or take pod CIDRs that Kubernetes assigns to other nodes.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import msgspec

from cilia.contracts.workloads import Machine
from cilia.runtime.files.disk import read_or_set_aside, replace_file, sync_files
from services.agent.base.config import Config
from services.agent.core.node.registration import Registration
from services.agent.features.workloads.desired import node_info_of

log = logging.getLogger(__name__)

MACHINE_FILE: Final = "machine.json"


class LocalKubernetesNode:
    """Applies this node's row of the machines table.

    Args:
        set_zone: Receives the node's zone.
        in_thread: Runs a blocking disk operation in a worker thread.

    Attributes:
        last_error: Why the latest row could not be applied; empty if it was applied.
    """

    def __init__(
        self,
        config: Config,
        registration: Registration,
        set_zone: Callable[[str], None],
        in_thread: Callable[..., Awaitable[None]] = asyncio.to_thread,
    ) -> None:
        self._config = config
        self._registration = registration
        self._set_zone = set_zone
        self._in_thread = in_thread
        self._file = Path(config.state_directory) / MACHINE_FILE
        self._is_described = False
        self.last_error = ""
        registration.require_node_info(f"cilia-kubernetes has not published Node {config.node!r} yet")
        self._kept = read_or_set_aside(self._file, msgspec.json.Decoder(Machine).decode)
        if self._kept is not None:
            self._apply(self._kept)

    async def apply_and_save(self, machine: Machine) -> None:
        """Apply a row and save it to disk. An invalid row changes nothing."""
        if self._apply(machine) and machine != self._kept:
            try:
                await self._in_thread(_write, self._file, machine)
            except OSError as error:
                log.error(
                    "failed to save the Kubernetes Node object to %s, so a restart would use stale data: %s",
                    self._file,
                    error.strerror,
                )
            else:
                self._kept = machine

    def _apply(self, machine: Machine) -> bool:
        try:
            description = node_info_of(machine, self._config)
        except ValueError as error:
            reason = f"Node {self._config.node!r}: {error}"
            log.warning("failed to apply the Kubernetes %s", reason)
            if self._is_described:
                self.last_error = reason
            else:
                self._registration.require_node_info(reason)
            return False
        self._is_described, self.last_error = True, ""
        self._registration.describe(description.labels, description.assigned, machine.name)
        self._set_zone(description.zone)
        return True


def _write(path: Path, machine: Machine) -> None:
    replace_file(path, msgspec.json.encode(machine))
    sync_files([path])
