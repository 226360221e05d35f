"""Keeps an Envoy running with the latest configuration, tells what it serves, and drains it."""

import asyncio
import logging
import shutil
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from cilia.envoy.gateway_link import (
    MAX_REASON_CHARACTERS,
    MAX_REFUSED,
    DeniedBackends,
    EntryKey,
    EntryKind,
    Status,
    Update,
)
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.diagnostics.metrics import counter
from services.gateway.configuration import Configuration
from services.gateway.delivery import Delivery, Rejected
from services.gateway.envoy import UNREADY_MISSES, Envoy, EnvoyFailed, run_envoy
from services.gateway.link import AgentLink
from services.gateway.requests import forward_requests
from services.gateway.resources.denials import CLIENTS_DIRECTORY, client_file
from services.gateway.revocation import Revocations
from services.gateway.state import State

log = logging.getLogger(__name__)

STABLE_SECONDS: Final = 30.0
"""An Envoy that has run this long is restarted at once."""
RETRY_SECONDS: Final = 60.0
"""Interval at which rejected entries are tried again. A port may have been in use, for example."""
WRITE_RETRY_SECONDS: Final = 1.0
REVOKED_SECONDS: Final = 2.0
"""Interval at which the replica checks whether the agent has aborted the revoked connections."""
POLL_SECONDS: Final = 0.25
QUIET_SECONDS: Final = 1.0
"""Time without traffic after which a replica without connections exits."""
IDLE_SECONDS: Final = 5.0
"""The same if idle HTTP connections remain. Closing one could race with its next request."""


@dataclass(slots=True)
class ReplicaCounters:
    """Failures of a replica."""

    envoy_restarts: int = counter("times that a gateway's Envoy ended or was frozen")


class Supervisor:
    """One replica."""

    def __init__(self, command: Sequence[str], directory: Path) -> None:
        self.link = AgentLink(self._on_update, self.status)
        self.envoy: Envoy | None = None
        self.is_draining = False
        self.counters = ReplicaCounters()
        self._command, self._directory = command, directory
        self._state, self._configuration = State(directory), Configuration()
        self._denials = DenialFiles(directory)
        self._changed: set[EntryKey] = set()
        self._wakeup = Wakeup()
        self._served = Status()
        self._failure = ""

    def status(self) -> Status:
        """Return what Envoy serves."""
        served, is_frozen = self._served, self.envoy and self.envoy.misses >= UNREADY_MISSES
        return Status(
            number=served.number,
            sequence=0 if is_frozen else served.sequence,
            obstacle="Envoy does not respond" if is_frozen else self._find_obstacle(),
            refused=served.refused,
            is_draining=self.is_draining,
            envoy_version=self.envoy.admin.version if self.envoy else "",
            checks_listeners=True,
            revoked=served.revoked,
        )

    def _find_obstacle(self) -> str:
        if self._failure:
            return self._failure
        if self._state.lacking:
            return "it waits for the {} {}".format(*min(self._state.lacking))
        if not self._state.is_complete:
            return "it waits for its configuration from the agent"
        return "" if self._served.sequence else "Envoy is loading its configuration"

    def _on_update(self, update: Update) -> None:
        self._changed |= self._state.apply(update)
        self._wakeup.set()

    async def run(self) -> None:
        """Run one Envoy after the other, until cancelled."""
        backoff = Backoff(0.05, 10.0)
        while True:
            began = time.monotonic()
            try:
                async with run_envoy(self._command, self._directory) as envoy, asyncio.TaskGroup() as group:
                    self.envoy = envoy
                    group.create_task(envoy.watch(self.link.report))
                    group.create_task(forward_requests(envoy, self.link.send_requests))
                    group.create_task(self._configure(envoy))
            except* EnvoyFailed as errors:
                self._failure = f"Envoy {errors.exceptions[0]}"
            except* (OSError, Rejected) as errors:
                self._failure = f"failed to run Envoy with its last configuration: {errors.exceptions[0]}"
            log.error("%s; restarting it", self._failure)
            self.envoy, self._served = None, Status()
            self.counters.envoy_restarts += 1
            self.link.report()
            if time.monotonic() - began > STABLE_SECONDS:
                backoff.reset()
            await backoff.sleep()

    async def drain(self, delay_seconds: float) -> None:
        """Wait until the clients have left. Envoy still accepts connections, and gets changes."""
        self.is_draining = True
        self.link.report()
        if not self.status().sequence:
            return
        await asyncio.sleep(delay_seconds)
        before, quiet_seconds = None, 0.0
        while envoy := self.envoy:
            await envoy.admin.drain()
            now = await envoy.read_traffic()
            counts = {name: value for name, value in now.items() if "downstream_" in name}
            connections = now["listener.downstream_cx_active"]
            is_busy = not now or now["http.downstream_rq_active"] or connections > now["http.downstream_cx_active"]
            before, quiet_seconds = counts, 0 if is_busy or counts != before else quiet_seconds + POLL_SECONDS
            if quiet_seconds >= (IDLE_SECONDS if connections else QUIET_SECONDS):
                return
            await asyncio.sleep(POLL_SECONDS)

    def _write_denials(self) -> bool:
        """Return False on failure. Envoy then gets no change, which could add a denied backend."""
        try:
            self._denials.write(self._state.entries, self._changed)
        except OSError as error:
            self._failure = f"failed to save the clients' egress denials: {error}"
            self.link.report()
            return False
        return True

    async def _configure(self, envoy: Envoy) -> None:
        """Apply changes in rounds. Those that arrive during a round are merged into the next."""
        delivery, state, configuration = Delivery(envoy), self._state, self._configuration
        await configuration.restore(delivery)
        await envoy.admin.read_version()
        await configuration.adapt(delivery, envoy.admin.version)
        self._changed |= state.entries.keys() | configuration.keys
        retry_at, revocations = time.monotonic() + RETRY_SECONDS, Revocations()
        while True:
            if retries := time.monotonic() >= retry_at:
                retry_at = time.monotonic() + RETRY_SECONDS
            number, sequence = state.number, state.sequence if state.is_complete else 0
            if not self._write_denials():
                await self._wakeup.wait(WRITE_RETRY_SECONDS)
                continue
            changed, self._changed = self._changed, set()
            revocations.note(state.entries, changed)
            await configuration.apply(delivery, state.entries, changed, retries=retries)
            revoked = revocations.find_sockets(state.entries)
            first = islice(configuration.refused().items(), MAX_REFUSED)
            refused = {name: reason[:MAX_REASON_CHARACTERS] for name, reason in first}
            if sequence and not self._served.sequence:
                log.info("Envoy %s is serving", envoy.admin.version)
            self._served, self._failure = Status(number=number, sequence=sequence, refused=refused, revoked=revoked), ""
            self.link.report()
            seconds = delivery.prune() or (RETRY_SECONDS if configuration.has_rejections else None)
            await self._wakeup.wait(REVOKED_SECONDS if revoked else seconds)


class DenialFiles:
    """The files of one replica. No Envoy may be running when this is created.

    Each group has one file with its backends. A client's file is named after its address, and is a
    hard link to its group's file. A new pod therefore costs one link, and no change in Envoy.
    """

    def __init__(self, directory: Path) -> None:
        self._clients = directory / CLIENTS_DIRECTORY
        self._groups = self._clients.with_name("groups")
        shutil.rmtree(self._clients.parent, ignore_errors=True)

    def write(self, entries: Mapping[EntryKey, bytes], changed: Collection[EntryKey]) -> None:
        """Bring the files of some entries up to date. Raises OSError."""
        groups = [name for kind, name in changed if kind == EntryKind.DENIED]
        clients = [name for kind, name in changed if kind == EntryKind.CLIENT]
        if not groups and not clients:
            return
        self._clients.mkdir(parents=True, exist_ok=True)
        self._groups.mkdir(exist_ok=True)
        draft = self._clients.with_name("draft")
        for name in groups:
            draft.unlink(missing_ok=True)
            if value := entries.get((EntryKind.DENIED, name)):
                draft.write_text(client_file(msgspec.msgpack.decode(value, type=DeniedBackends)))
                draft.replace(self._groups / name)
            else:
                (self._groups / name).unlink(missing_ok=True)
        for address in clients:
            draft.unlink(missing_ok=True)
            if group := entries.get((EntryKind.CLIENT, address)):
                draft.hardlink_to(self._groups / group.decode())
                draft.replace(self._clients / address)
            else:
                (self._clients / address).unlink(missing_ok=True)
