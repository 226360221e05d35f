"""Remembers the host ports that the driver chose, because Docker cannot store them."""

from collections.abc import Container, Iterable
from pathlib import Path

import msgspec

from cilia.runtime.files.disk import read_or_set_aside, replace_file
from services.docker.desired import Port

_Choices = dict[str, dict[str, int]]


class PortChoices:
    """The chosen ports by container ID, kept in ``file`` if there is one."""

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        self._chosen: _Choices = (
            read_or_set_aside(file, msgspec.json.Decoder(_Choices).decode) if file else None
        ) or {}

    def candidates(self, container_id: str, port: Port) -> Iterable[int]:
        """Return the host ports to try, the previous choice first. For 0, the kernel chooses."""
        previous = self._chosen.get(container_id, {}).get(_key(port), 0)
        allowed = range(port.port, max(port.port, port.last) + 1)
        return (previous, *allowed) if 0 < previous <= 0xFFFF else allowed

    def record(self, container_id: str, port: Port, chosen: int) -> None:
        """Store a choice, unless the user has fixed the port.

        Raises:
            OSError: The file cannot be written.
        """
        if port.last or not port.port:
            self._save(self._chosen | {container_id: self._chosen.get(container_id, {}) | {_key(port): chosen}})

    def forget(self, container_ids: Container[str]) -> None:
        """Drop the choices of removed containers. The next :meth:`record` updates the file."""
        self._chosen = {key: each for key, each in self._chosen.items() if key not in container_ids}

    @property
    def containers(self) -> set[str]:
        """The IDs of the containers that have chosen ports."""
        return set(self._chosen)

    def _save(self, chosen: _Choices) -> None:
        if self._file and chosen != self._chosen:
            replace_file(self._file, msgspec.json.encode(chosen))
        self._chosen = chosen


def _key(port: Port) -> str:
    return f"{port}>{port.target}"
