"""Watches this node's Kubernetes data, passes it on, and caches it on disk.

A restarted agent registers with the cached data, so it does not need the kubernetes component and
changes nothing. An agent without that data waits. Otherwise it would register without its labels,
or take blocks that Kubernetes assigns to other nodes.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import msgspec

from cilia.contracts.workloads import Machine
from cilia.files.disk import replace_file, set_aside, sync_files
from services.agent.config import Config
from services.agent.node.registration import Registration
from services.agent.workloads.desired import description_of

log = logging.getLogger(__name__)

MACHINE_FILE: Final = "machine.json"


class OwnMachine:
    """Follower of the node's row.

    Args:
        set_zone: Takes the node's zone.
        in_thread: Runs a function that waits for the disk in a thread of its own.

    Attributes:
        last_error: Reason why the node isn't as its latest row says; empty if it is.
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
        registration.await_description(f"cilia-kubernetes has not published Node {config.node!r} yet")
        self._kept = _read(self._file)
        if self._kept is not None:
            self._hand_on(self._kept)

    async def follow(self, machine: Machine) -> None:
        """Have the node as a row says; one that it can't be changes nothing."""
        if self._hand_on(machine) and machine != self._kept:
            try:
                await self._in_thread(_write, self._file, machine)
            except OSError as error:
                log.error(
                    "failed to save the Node to %s, so a restart would use stale data: %s", self._file, error.strerror
                )
            else:
                self._kept = machine

    def _hand_on(self, machine: Machine) -> bool:
        try:
            description = description_of(machine, self._config)
        except ValueError as error:
            reason = f"Node {self._config.node!r}: {error}"
            log.warning("%s", reason)
            if self._is_described:
                self.last_error = reason
            else:
                self._registration.await_description(reason)
            return False
        self._is_described, self.last_error = True, ""
        self._registration.describe(description.labels, description.assigned, machine.name)
        self._set_zone(description.zone)
        return True


def _read(path: Path) -> Machine | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Machine)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
        set_aside(path, error)
        return None


def _write(path: Path, machine: Machine) -> None:
    replace_file(path, msgspec.json.encode(machine))
    sync_files([path])
