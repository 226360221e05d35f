"""Writes the configuration of BIRD, the node's BGP speaker, and makes BIRD load it."""

import asyncio
import shutil
import zlib
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cilia.kernel.bird.config import RouteClass, Session, render_config
from cilia.kernel.bird.control import CommandRefused, run_command
from cilia.kernel.bird.speaker import BASE_CONFIG, CONFIG_FILE
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.disk import rename_damaged, replace_file, sync_files
from services.agent.features.bgp.table import read_routes, write_routes

DIRECTORY: Final = "bgp"
STATE_FILE: Final = "state.json"
NEXT_FILE: Final = "next.conf"
FIRST_METRIC: Final = 0x9000_0000
"""Lowest metric of a class. Release 0.4 derives the same metrics, so its routes can stay."""


class SpeakerState(Struct, frozen=True):
    """Stored state from which a restarted agent renders the same BIRD configuration."""

    classes: dict[int, RouteClass] = {}
    passwords: dict[str, str] = {}


class Speaker:
    """The agent's side of the speaker.

    Attributes:
        was_used: This node has had BGP sessions. Until then, the agent touches no file or route.
        is_loaded: The speaker has confirmed the current file.
    """

    def __init__(self, state_directory: str) -> None:
        self.directory = Path(state_directory, DIRECTORY)
        self.was_used, self.state = False, SpeakerState()
        self.is_loaded = False
        self.metrics: dict[RouteClass, int] = {}
        self._sessions: Sequence[Session] | None = None
        path = self.directory / STATE_FILE
        try:
            self.was_used, self.state = True, msgspec.json.decode(path.read_bytes(), type=SpeakerState)
        except (FileNotFoundError, NotADirectoryError):
            return
        except (OSError, ValueError, msgspec.DecodeError) as error:
            self.was_used = True
            rename_damaged(path, error)

    def is_configured_with(self, sessions: Sequence[Session], classes: Iterable[RouteClass]) -> bool:
        """Return True if the configuration has exactly these sessions, and these classes."""
        return sessions == self._sessions and all(each in self.metrics for each in classes)

    async def configure(self, sessions: Sequence[Session], needed: Iterable[RouteClass], used: Container[int]) -> None:
        """Write a configuration. A speaker that is not running reads it when it starts.

        Args:
            used: Metrics of the routes in the kernel, whose classes must stay.

        Raises:
            OSError, ValueError, CommandRefused: The previous configuration stays.
        """
        classes = {metric: each for metric, each in self.state.classes.items() if metric in used}
        metrics = {each: _assign_metric(classes, each) for each in dict.fromkeys((*classes.values(), *needed))}
        passwords = {session.peering.options.secret: session.password for session in sessions if session.password}
        state = SpeakerState(classes, passwords)
        await asyncio.to_thread(self._write, NEXT_FILE, render_config(sessions, classes).encode())
        with suppress(Unavailable):
            await run_command(self.directory, f'configure check "{NEXT_FILE}"')
        await asyncio.to_thread(self._write, STATE_FILE, msgspec.json.encode(state))
        (self.directory / NEXT_FILE).replace(self.directory / CONFIG_FILE)
        self.state, self._sessions, self.was_used, self.is_loaded = state, sessions, True, False
        self.metrics = metrics
        await self.load()

    async def load(self) -> None:
        """Have a running speaker read the file, unless it has. Unchanged sessions stay up."""
        if not self.is_loaded:
            with suppress(Unavailable):
                await run_command(self.directory, "configure")
                self.is_loaded = True

    def check_file(self) -> None:
        """Have the configuration written again if another program has changed the file."""
        with suppress(OSError, ValueError):
            if (self.directory / CONFIG_FILE).read_text() == render_config(self._sessions or (), self.state.classes):
                return
        self._sessions = None

    def _write(self, name: str, data: bytes) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        self.directory.chmod(0o700)  # the files contain passwords
        replace_file(self.directory / name, data)
        sync_files([self.directory / name])


def _assign_metric(classes: dict[int, RouteClass], route_class: RouteClass) -> int:
    """Return the metric of a class's routes, and add it to ``classes``.

    It derives from the class, so that it stays the same if the state is lost.
    """
    first = FIRST_METRIC + (zlib.crc32(msgspec.json.encode(route_class)) >> 2)
    metric = next(each for each in count(first) if classes.get(each, route_class) == route_class)
    classes[metric] = route_class
    return metric


def remove_bgp(state_directory: str) -> None:
    """Withdraw all routes, end all sessions, and delete the speaker's files. It blocks."""
    directory = Path(state_directory, DIRECTORY)
    write_routes((), read_routes())
    if not directory.exists():
        return
    for name in (STATE_FILE, NEXT_FILE):
        (directory / name).unlink(missing_ok=True)
    replace_file(directory / CONFIG_FILE, BASE_CONFIG.encode())
    try:
        asyncio.run(run_command(directory, "configure"))  # a running speaker keeps its directory
    except (Unavailable, CommandRefused):
        shutil.rmtree(directory, ignore_errors=True)
