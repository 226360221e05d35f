"""Detects missing BPF program attachments, and third-party filters that run before Cilia's."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

from services.agent.base.datapath.drift.reporter import Drift


class AttachedPrograms(Protocol):
    """Attached programs, such as :class:`~.programs.Programs`."""

    def repair(self, pods: Mapping[int, str], /) -> list[str]:
        """Check and repair every attachment, and describe the differences."""
        ...


class ProgramDrift:
    """Checks the programs' attachments for drift, and repairs them.

    Args:
        pods: Returns the devices of pods: index -> name.
        in_thread: Runs a function in the worker thread for links, because it blocks on RTNL.
    """

    def __init__(
        self, placed: AttachedPrograms, pods: Callable[[], Mapping[int, str]], in_thread: Callable[..., Awaitable[Any]]
    ) -> None:
        self._placed = placed
        self._pods = pods
        self._in_thread = in_thread

    async def check_drift(self) -> list[Drift]:
        """Check and repair the attachments once, and return the differences."""
        return [Drift("programs", tuple(await self._in_thread(self._placed.repair, self._pods())))]
