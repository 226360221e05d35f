"""Starts and replaces the node's Envoy processes, and takes them over after a restart of
``cilia-proxy``.

One Envoy at a time accepts new connections. Its replacement (the *candidate*) takes over once it
has the whole configuration. The old Envoy then drains: it keeps its open connections, and still
receives every change of rules.
"""

import asyncio
import logging
import os
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from cilia.abi.structs import Move, MoveKey
from cilia.envoy.processes import MAX_ENVOYS
from cilia.envoy.program import EnvoyProgram
from cilia.model.http.files import ProxySettings, ProxyState
from cilia.runtime.errors import Failure
from cilia.runtime.net.netns import inside, new_netns
from services.proxy.command import envoy_command, fingerprint
from services.proxy.instance import EnvoyInstance
from services.proxy.library import check_series, lacks_library
from services.proxy.namespace import Namespace
from services.proxy.process import EnvoyProcess

log = logging.getLogger(__name__)

MAX_RETRY_SECONDS: Final = 30.0
REPORT_SECONDS: Final = 10.0
"""Time for which the status shows that the serving Envoy ended."""


class EnvoyFleet:
    """The processes and their network namespace.

    Attributes:
        is_adopted: An earlier supervisor created the namespace.

    Raises:
        OSError: The namespace cannot be created or opened.
    """

    def __init__(self, directory: Path, changed: Callable[[], None]) -> None:
        self._directory = directory
        self._changed = changed
        found = [process for slot in range(MAX_ENVOYS) if (process := EnvoyProcess.adopt(directory, slot))]
        self.is_adopted = bool(found)
        netns = os.open(f"/proc/{found[0].record.pid}/ns/net", os.O_RDONLY) if found else new_netns()
        self.namespace = Namespace(netns)
        self.instances = [EnvoyInstance(process, self.namespace.path, changed) for process in found]
        self.serving = max(self.active, key=lambda each: each.record.turn, default=None)
        self.updates = 0
        self._wanted = ""
        self._program = EnvoyProgram()
        self._start_problem = self._last_end = ""
        self._retry_at = self._retry_seconds = self._report_until = 0.0

    @property
    def active(self) -> list[EnvoyInstance]:
        """The instances that may have connections."""
        return [each for each in self.instances if each.record.turn]

    @property
    def candidate(self) -> EnvoyInstance | None:
        """The instance that is starting."""
        return next((each for each in self.instances if not each.record.turn), None)

    def problems(self) -> list[str]:
        """Return sentences for the status, some of them empty."""
        found = [self._last_end if time.monotonic() < self._report_until else ""]
        if self._start_problem:
            effect = (
                "the previous Envoy still serves connections" if self.serving else "proxied ports refuse connections"
            )
            found.append(f"{self._start_problem}; {effect}")
        found += [f"Envoy (PID {each.record.pid}) does not respond" for each in self.active if each.misses > 1]
        found += [each.problem for each in self.active]
        return found + (self.serving.configuration.problems if self.serving else [])

    def reap(self) -> bool:
        """Forget the processes that have ended. Return True if there were any."""
        ended = [each for each in self.instances if each.process.has_ended]
        for each in ended:
            self.instances.remove(each)
            each.close()
            how = each.process.release()
            how = each.failure or how
            log.info("Envoy %s", how, extra={"pid": each.record.pid})
            if each is self.serving:
                self.serving, self._retry_at = None, 0.0
                self._last_end = f"Envoy {how}, so its connections were lost; restarting it with the last rules"
                self._report_until = time.monotonic() + REPORT_SECONDS
            elif not each.record.turn and each.record.fingerprint == self._wanted:
                self._start_problem = f"a new Envoy {how}; check proxy.envoy and the log of cilia-proxy"
                self._retry_seconds = min(2 * self._retry_seconds or 1.0, MAX_RETRY_SECONDS)
                self._retry_at = time.monotonic() + self._retry_seconds
        return bool(ended)

    async def start_if_needed(self, settings: ProxySettings) -> None:
        """Start a candidate unless the right program serves or is starting."""
        try:
            if (wanted := fingerprint(settings)) != self._wanted:
                self._wanted, self._start_problem, self._retry_at, self._retry_seconds = wanted, "", 0.0, 0.0
            if self.candidate:
                if self.candidate.record.fingerprint != wanted:
                    self.candidate.fail("was stopped during startup, because its program or settings changed")
            elif self.serving and self.serving.record.fingerprint == wanted:
                self._start_problem = ""
            elif time.monotonic() >= self._retry_at:
                await self._start(settings)
        except (Failure, OSError) as error:
            self._start_problem = f"failed to start Envoy: {error}"

    def configure(self, state: ProxyState, moves: Mapping[MoveKey, Move]) -> None:
        """Send updates to every Envoy, and promote a candidate that is ready. Raises OSError."""
        for each in self.instances:
            self.updates += each.configure(state, moves)
        if not (new := self.candidate) or not new.is_settled or new.failure:
            return
        if self.serving and new.configuration.closed - self.serving.configuration.closed:
            if self.serving.is_settled:
                new.fail(f"rejected rules that the previous Envoy accepts ({new.configuration.problems[0]})")
        elif lacks_library(new.record.pid):
            new.fail("did not load Cilia's library, which needs a build that is linked dynamically with glibc")
        elif new.is_listening():
            new.record.turn = 1 + max(each.record.turn for each in self.instances)
            self.serving, self._start_problem, self._retry_seconds = new, "", 0.0
            new.process.save()
            log.info(
                "the new Envoy process is ready, and now accepts all new connections", extra={"pid": new.record.pid}
            )

    async def check(self) -> None:
        """Check the health of every Envoy, and continue the drains."""
        draining = [each for each in self.active if each is not self.serving]
        await asyncio.gather(*(each.check(is_draining=each in draining) for each in self.instances))

    async def _start(self, settings: ProxySettings) -> None:
        if problem := await self._program.check(settings.envoy):
            raise Failure(problem)
        if problem := check_series(self._program.series):
            raise Failure(f"proxy.envoy = '{settings.envoy}': {problem}")
        free = set(range(MAX_ENVOYS)) - {each.process.slot for each in self.instances}
        if not free:
            min(self.active, key=lambda each: each.record.turn).fail("was killed to make room for a new one")
            return
        slot = min(free)
        command = envoy_command(settings, slot)
        with inside(self.namespace.path):
            process = EnvoyProcess.start(
                self._directory, slot, command=command, fingerprint=self._wanted, workers=settings.workers
            )
        instance = EnvoyInstance(process, self.namespace.path, self._changed)
        await instance.open()
        self.instances.append(instance)
        log.info("started Envoy", extra={"pid": process.record.pid, "program": command[0]})
