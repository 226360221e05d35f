"""Main loop of ``cilia-proxy``: configures Envoy and the kernel from the file of rules and settings
that the agent writes.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from cilia.abi.enums import ProxyRule
from cilia.abi.structs import Move, MoveKey
from cilia.envoy.processes import LOOKUP_PIN
from cilia.kernel.datapath.errors import DatapathError
from cilia.model.http.files import STATE_FILE, SYNC_SECONDS, ProxySettings, ProxyState, ProxyStatus
from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from cilia.runtime.files.disk import replace_file
from services.proxy.access_pipe import AccessPipe
from services.proxy.fleet import EnvoyFleet
from services.proxy.limiter import Limiter
from services.proxy.move_table import base_listener_id
from services.proxy.moves import ConnectionMoves
from services.proxy.process import EnvoyProcess, listener_of
from services.proxy.steering import Steering

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 1.0
FIRST_POLL_SECONDS: Final = 0.001
"""First wait for a socket, because Envoy does not announce that a listener has opened."""
EXIT_SECONDS: Final = 5.0
SCAN_SECONDS: Final = 30.0
"""Minimum time between two scans for a listener, because a scan copies every socket of Envoy."""
COPY_FILE: Final = "last-good.json"
_ERRORS: Final = (OSError, ValueError, msgspec.DecodeError)


class Supervisor:
    """Owns the Envoy processes, their namespace and the steering program.

    Args:
        stop: Set when the state file is gone.
    """

    def __init__(self, directory: Path, stop: asyncio.Event) -> None:
        self.pipe = AccessPipe(directory)
        self._stop = stop
        self._wakeup, self._progress = Wakeup(), Broadcast()
        self._configured = Wakeup()
        self._file = StateFile(directory)
        self._fleet = EnvoyFleet(directory, self._wakeup.set)
        self._moves = ConnectionMoves(self._fleet, self._wakeup.set)
        self._limiter = Limiter()
        self._retirement = IdleListenerScanner()
        self._steering: Steering | None = None
        self._is_attached = False
        self._has_program = self._fleet.is_adopted
        self._repaired_for: ProxySettings | None = None
        self._enforced: ProxyState | None = None
        self._is_synced = False
        self._link_problem = self._problem = ""
        self._logged: tuple[str, ...] = ()

    async def open(self) -> None:
        """Read the state, and resume serving the adopted processes."""
        self._file.refresh()
        for each in self._fleet.instances:
            await each.open()
            log.info("took over a running Envoy from the previous cilia-proxy", extra={"pid": each.record.pid})

    async def close(self) -> None:
        """Remove everything if the state file is gone. Otherwise leave Envoy running."""
        if not self._file.exists:
            await self._remove()
        self._moves.table.close()
        for each in self._fleet.instances:
            each.close()

    async def sync(self) -> ProxyStatus:
        """Read the state file, and wait a limited time until it is enforced."""
        self._file.refresh()
        if self._file.state and self._file.state.leaving:
            for each in self._fleet.active:
                each.close_connections(self._file.state.leaving)
        self._is_synced = False
        self._wakeup.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(SYNC_SECONDS):
                await self._progress.wait_until(lambda: self._is_synced)
                if (new := self._fleet.serving) and not new.admin.version:
                    await new.admin.read_version()
        serving = self._fleet.serving
        serves = serving and serving.misses <= 1 and not self._link_problem
        retiring = self._file.state.retiring if self._file.state else ()
        return ProxyStatus(
            generation=self._enforced.generation if self._enforced and serves else 0,
            problems=self._problems() or (() if self._is_synced else ("Envoy has not applied the rules yet",)),
            closed=frozenset(serving.configuration.closed if serving else ()),
            envoy_version=serving.admin.version if serving else "",
            updates=self._fleet.updates,
            discarded_flows=self.pipe.discarded_lines,
            idle=self._retirement.find_idle(
                retiring,
                (each.process for each in self._fleet.active),
                time.monotonic(),
                moves=self._moves.table.entries,
            ),
            usage=self._limiter.usage,
        )

    async def check_periodically(self) -> None:
        """Check Envoy's health, and have the main loop look for changes and drift."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            await self._fleet.check()
            if self._fleet.serving and self._file.state:
                await self._limiter.check(self._fleet.serving, self._file.state)
            self._file.refresh()
            self._repaired_for = None
            self._wakeup.set()

    async def revoke_streams(self) -> None:
        """End the open streams that changed rules forbid, in every Envoy."""
        while True:
            await self._configured.wait()
            await self._moves.check()
            await asyncio.gather(*(each.revoke() for each in self._fleet.active))

    async def reconcile(self) -> None:
        """Run a round after each event."""
        delay = FIRST_POLL_SECONDS
        while True:
            if self._fleet.reap():
                self._file.refresh()
                self._repaired_for = None
            if not self._file.exists:
                self._stop.set()
            elif state := self._file.state:
                if state.settings != self._repaired_for:
                    await self._repair(state.settings)
                self._is_synced = self._enforce(state) and state is self._file.state
                self._progress.notify()
                self._configured.set()
            self._log_problems()
            awaited = self._fleet.candidate or (None if self._is_synced else self._fleet.serving)
            is_polling = bool(awaited and awaited.is_settled)
            delay = min(2 * delay, CHECK_SECONDS) if is_polling else FIRST_POLL_SECONDS / 2
            await self._wakeup.wait(delay if is_polling else None)

    async def _repair(self, settings: ProxySettings) -> None:
        self._repaired_for, self._is_attached = settings, False
        pins = Path(settings.pin_directory)
        self.pipe.repair()
        try:
            if not (self._steering and self._steering.is_current(pins)):
                previous, self._steering = self._steering, Steering(pins)
                if previous:
                    previous.close()
            self._steering.forget_closed()
            if not self._has_program:
                (pins / LOOKUP_PIN).unlink(missing_ok=True)  # it belongs to a previous namespace
                self._steering.attach(self._fleet.namespace.descriptor)
                self._has_program = True
            self._fleet.namespace.ensure(settings)
            self._link_problem = ""
        except (DatapathError, OSError) as error:
            self._link_problem = f"failed to connect Envoy to the data plane, will retry: {error}"
        if self._has_program:
            await self._fleet.start_if_needed(settings)

    def _enforce(self, state: ProxyState) -> bool:
        self._problem = ""
        try:
            self._moves.table.open(Path(state.settings.pin_directory))
            self._moves.table.refresh()
            self._fleet.configure(state, self._moves.table.entries)
            if not (serving := self._fleet.serving):
                self._enforced = None
            else:
                self._moves.find_unchecked(serving.configuration)
            if not (serving and serving.is_settled and self._steering):
                return False
            served = {number for number, _ in serving.configuration.sockets}
            self._steering.set_probed_listeners(each for each in state.listeners if each.id in served)
            is_listening = self._steering.steer(serving.process, serving.configuration.sockets)
            if not self._is_attached:
                self._steering.attach(self._fleet.namespace.descriptor)
                self._is_attached = True
        except (DatapathError, OSError) as error:
            self._problem = f"failed to configure Envoy, will retry: {error}"
            return False
        is_checked = all(each.is_settled and not each.configuration.withdrawn for each in self._fleet.active)
        if is_listening and is_checked and self._moves.are_enforced:
            self._enforced = state
            return True
        return False

    def _problems(self) -> tuple[str, ...]:
        found = (
            self._file.problem,
            self._link_problem,
            self._problem,
            *self._fleet.problems(),
            self._moves.problem,
            self._limiter.problem,
        )
        return tuple(dict.fromkeys(filter(None, found)))

    def _log_problems(self) -> None:
        previous, self._logged = self._logged, self._problems()
        for problem in sorted(set(self._logged).difference(previous)):
            log.error("%s", problem)

    async def _remove(self) -> None:
        for each in self._fleet.instances:
            each.fail("was stopped, because the node does not need it")
        while self._fleet.instances and await self._wakeup.wait(EXIT_SECONDS):
            self._fleet.reap()
        pins = Path(self._file.state.settings.pin_directory) if self._file.state else None
        self._fleet.namespace.remove(pins)
        if pins:
            (pins / LOOKUP_PIN).unlink(missing_ok=True)
        with suppress(DatapathError):
            self._moves.table.delete(self._moves.table.entries)
        self.pipe.remove()
        self._file.remove_copy()


class IdleListenerScanner:
    """Scans Envoy's sockets, but only while a listener is retiring."""

    def __init__(self) -> None:
        self._next_scan = 0.0
        self._scanned = frozenset[int]()

    def find_idle(
        self, retiring: tuple[int, ...], processes: Iterable[EnvoyProcess], now: float, *, moves: Mapping[MoveKey, Move]
    ) -> frozenset[int]:
        """Return the listeners without connections; none if no scan is due or the scan fails."""
        if not retiring or (now < self._next_scan and self._scanned.issuperset(retiring)):
            return frozenset()
        self._next_scan, self._scanned = now + SCAN_SECONDS, frozenset(retiring)
        try:
            marks = {listener_of(each) for process in processes for each in process.tcp_sockets()}
        except OSError:
            return frozenset()
        homes = {base_listener_id(each) for each in marks if each}
        marks |= {move.listener for key, move in moves.items() if key.home in homes}
        return frozenset(retiring) - {each & ~ProxyRule.AUDITED for each in marks if each}


class StateFile:
    """The last good state, and what is wrong with the present file."""

    def __init__(self, directory: Path) -> None:
        self.state: ProxyState | None = None
        self.exists = True
        self.problem = ""
        self._path, self._copy = directory / STATE_FILE, directory / COPY_FILE
        self._content: bytes | None = None
        with suppress(*_ERRORS):
            self.state = _decode(self._copy.read_bytes())

    def refresh(self) -> None:
        """Read the file. ``state`` remains the same object unless the content has changed."""
        self.exists, self.problem = True, ""
        try:
            if (content := self._path.read_bytes()) != self._content:
                self.state, self._content = _decode(content), content
                self._save_copy(content)
        except FileNotFoundError:
            self.exists = False
        except _ERRORS as error:
            self.problem = f"failed to read {STATE_FILE}, so the previous rules still apply: {error}"

    def remove_copy(self) -> None:
        """Delete the copy, which contains secrets."""
        with suppress(OSError):
            self._copy.unlink()

    def _save_copy(self, content: bytes) -> None:
        self.remove_copy()  # an outdated copy could bring back rules that were withdrawn
        try:
            replace_file(self._copy, content)
        except OSError as error:
            log.warning("failed to save a backup of the proxy's rules to %s: %s", COPY_FILE, error)


def _decode(content: bytes) -> ProxyState:
    state = msgspec.json.decode(content, type=ProxyState)
    for number, count in Counter(listener.id for listener in state.listeners).items():
        if count > 1:
            raise ValueError(f"listeners: the ID {number} occurs {count} times, but must be unique")
    return state
