"""Shows and changes the settings of a running process, for ``cilia config``.

A change is not stored, so the file, the environment and the flags always determine the settings
after a restart.
"""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Any, Final, Generic, NamedTuple, TypeVar
from zlib import crc32

from cilia.bus.rpc.calls import Calls
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.settings import PROCESS_SETTINGS_GET, PROCESS_SETTINGS_SET, ChangeSettings, Setting, Settings
from cilia.runtime.configuration.config import Secret, Sources, settings_of, with_changes
from cilia.runtime.diagnostics.logs import set_level
from cilia.runtime.errors import BadConfig, Refused
from cilia.runtime.text.lists import format_list

log = logging.getLogger(__name__)

C = TypeVar("C")

RUNTIME_SOURCE: Final = "changed while it runs"
"""The source that is shown for a value that was set at run time, and is lost on restart."""
_URL_USER: Final = re.compile(r"(?<=://)[^/@\s]+@")
"""User and password of a URL."""
_URL_QUERY: Final = re.compile(r"(://[^?\s,]*\?)[^\s,]+")
"""URL's query, which may hold a token."""


class LiveGroup(NamedTuple, Generic[C]):
    """A group of settings that can be changed while the process runs."""

    names: Collection[str]
    take: Callable[[C], Awaitable[None]]
    """Applies a new configuration in which some of these settings have changed."""


class RunningSettings(Generic[C]):
    """The current settings of this process.

    Args:
        process: Name of the node or the replica.
        live: Settings that can change at run time, besides ``log.level``. Changes are applied in
            this order.
        own: Settings that may differ between processes of this kind.
        replaced: The usual values of settings that are deliberately overridden for this process.
            The digest uses them, so that the override is not reported as a difference.
    """

    def __init__(
        self,
        process: str,
        config: C,
        live: Iterable[LiveGroup[C]] = (),
        own: Collection[str] = (),
        *,
        replaced: Mapping[str, str] | None = None,
    ) -> None:
        self._process = process
        self._config: Any = config
        self._live = (*live, LiveGroup(("log.level",), self._set_log_level))
        self._own = own
        self._replaced = dict(replaced or {})
        self._lock = asyncio.Lock()
        self.digest = self._digest()
        """Digest of the settings that should be equal in all processes of this kind."""

    def calls(self) -> Calls:
        """Return the handlers of the calls ``settings-get`` and ``settings-set``."""
        return {**PROCESS_SETTINGS_GET.handled_by(self._get), **PROCESS_SETTINGS_SET.handled_by(self._set)}

    def _digest(self) -> str:
        shared = [f"{each.name}={self._replaced.get(each.name, each.value)}" for each in self.show() if not each.is_own]
        return f"{crc32(repr(shared).encode()):08x}"

    def show(self) -> tuple[Setting, ...]:
        """Return all settings, without secrets."""
        sources: Sources = self._config.sources
        live = {name for each in self._live for name in each.names}
        return tuple(
            Setting(
                name=each.name,
                value=format_value(each.read(self._config), is_secret=each.type is Secret),
                source=sources.by_setting.get(each.name, ""),
                is_live=each.name in live,
                is_own=each.name in self._own,
            )
            for each in settings_of(type(self._config))
        )

    async def _get(self, _request: Empty) -> Settings:
        return Settings(self._process, self.show())

    async def _set(self, request: ChangeSettings) -> Settings:
        live = {name for each in self._live for name in each.names}
        async with self._lock:
            try:
                config = with_changes(self._config, request.changes, RUNTIME_SOURCE)
            except BadConfig as error:
                raise Refused(Problem(ProblemCode.INVALID, error.reason, error.field, str(error.value))) from error
            for name, text in request.changes.items():
                if name not in live:
                    reason = (
                        f"changing it needs a restart; settings that can change at run time: {', '.join(sorted(live))}"
                    )
                    raise Refused(Problem(ProblemCode.INVALID, reason, name, text))
            for each in self._live:
                if not request.changes.keys().isdisjoint(each.names):
                    await each.take(config)
            self._config = config
            self._replaced = {name: text for name, text in self._replaced.items() if name not in request.changes}
            self.digest = self._digest()
        log.info("settings changed: %s", ", ".join(f"{name} = {text}" for name, text in request.changes.items()))
        return Settings(self._process, self.show())

    async def _set_log_level(self, config: Any) -> None:
        set_level(config.log)


def format_value(value: object, *, is_secret: bool = False) -> str:
    """Return a value in the syntax of a command-line flag, with secrets hidden."""
    match value:
        case None | "":
            return ""
        case _ if is_secret:
            return "(secret)"
        case bool():
            return str(value).lower()
        case tuple() | list() | frozenset():
            return format_list([*map(format_value, value)])
        case _:
            return _URL_QUERY.sub(r"\1(secret)", _URL_USER.sub("(secret)@", str(value)))
