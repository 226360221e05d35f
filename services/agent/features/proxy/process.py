"""Writes the desired listeners and secrets for ``cilia-proxy``, and reports its status.

It also starts that process if ``proxy.start_process`` is set.
"""

import logging
import time
from contextlib import suppress
from pathlib import Path
from socket import if_indextoname
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.abi import maps
from cilia.abi.structs import HttpProxy
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from cilia.model.http.files import (
    CONTROL_SOCKET,
    STATE_FILE,
    SYNC_SECONDS,
    ProxyState,
    ProxyStatus,
    ProxyUsage,
    proxy_directory,
)
from services.agent.base.config import Config
from services.agent.base.helper_process import HelperDown, HelperProcess

log = logging.getLogger(__name__)

_STATUS: Final = msgspec.json.Decoder(ProxyStatus)


class ProxyProcess:
    """The agent's side of :mod:`cilia.model.http.files`.

    Attributes:
        written: The state in the file, at first that of the previous agent.
        closed: The listeners that Envoy could not open.
        idle: The retiring listeners that the last ``sync`` found without connections.
        problem: What the last ``sync`` found wrong.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._directory = proxy_directory(config.state_directory).absolute()
        self._path = self._directory / STATE_FILE
        self.helper = HelperProcess(
            "services.proxy",
            self._directory,
            config,
            maps.HTTP_PROXY.name,
            config.proxy.start_process,
            self._forget_lost_link,
        )
        self._is_in_doubt = False
        self.written = self._read()
        self.closed = self.idle = frozenset[int]()
        self.problem = ""
        self.usage = ProxyUsage()

    @property
    def has_child(self) -> bool:
        """Whether a process that this agent started is running."""
        return self.helper.has_child

    async def sync(self, state: ProxyState) -> bool:
        """Write a state if it has changed. Return True if Envoy enforces it, or it is empty."""
        self.idle = frozenset()
        try:
            self._write(state)
        except OSError as error:
            self.problem = f"the agent failed to write {self._path}, and will retry: {error.strerror}"
            return False
        if not self.written:
            self.closed, self.problem, self.usage = frozenset(), "", ProxyUsage()
            return True
        try:
            status = await self.helper.query(CONTROL_SOCKET, SYNC_SECONDS + 1, _STATUS.decode)
        except HelperDown as error:
            self.problem = f"cilia-proxy {error}"
            return False
        self.closed, self.idle, self.usage = status.closed, status.idle, status.usage
        is_enforced = status.generation == self.written.generation
        self._is_in_doubt = not is_enforced or bool(status.problems)
        self.problem = "; ".join(status.problems) or ("" if is_enforced else "Envoy has not loaded the current rules")
        return is_enforced

    def _read(self) -> ProxyState | None:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=ProxyState)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("failed to read %s (%s); it will be written again", self._path, type(error).__name__)
            return None

    def _write(self, state: ProxyState) -> None:
        if not state.listeners:
            self._path.unlink(missing_ok=True)
            self.written = None
            return
        stored = self._read() if self._is_in_doubt or not self._path.exists() else self.written
        if stored and stored == self.written == replace(state, generation=stored.generation):
            return
        state = replace(state, generation=time.time_ns())
        self._directory.mkdir(0o700, parents=True, exist_ok=True)
        fresh = self._path.with_suffix(".new")
        try:
            fresh.touch(0o600)
            fresh.write_bytes(msgspec.json.encode(state))
            fresh.replace(self._path)
        finally:
            fresh.unlink(missing_ok=True)
        self.written = state

    def _forget_lost_link(self) -> None:
        """Tell the BPF programs if Envoy's link is gone, so that they reset connections at once."""
        with suppress(DatapathError), Map.open_pinned(Path(self._config.pin_directory), maps.HTTP_PROXY) as table:
            if (link := table.lookup(0)) and link.ifindex:
                try:
                    if_indextoname(link.ifindex)
                except OSError:
                    table.update(0, HttpProxy(0, 0, bytes(6)))
