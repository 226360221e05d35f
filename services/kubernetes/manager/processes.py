"""Starts and stops a server in another container of this pod (the chart's ``files/run-server.sh``).

The servers keep running while the manager restarts, because their orders stay in these files:

=========  =======================================================================================
wanted     ``run NAME`` or ``stop NAME``; any change stops the running process
arguments  further arguments for the next start, one per line
current    the script's copy of ``wanted``, once it has stopped the previous process
=========  =======================================================================================
"""

import asyncio
from pathlib import Path
from typing import Final

from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Unavailable
from services.kubernetes.enrolment.issuer import write_changed
from services.kubernetes.manager.record import new_token

STOP_SECONDS: Final = 30.0
POLL_SECONDS: Final = 0.1


class ServerProcess:
    """The etcd or nats-server of this pod."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory / "control"

    @property
    def running(self) -> str:
        """The name under which the server is ordered to run; empty if it is not."""
        order, _, name = self._read("wanted").partition(" ")
        return name if order == "run" else ""

    def run(self, name: str, *arguments: str) -> None:
        """Keep the server running. Another name restarts it, but other arguments do not."""
        write_changed(self._directory, {"arguments": "\n".join(arguments).encode(), "wanted": f"run {name}".encode()})

    async def stop(self) -> None:
        """Stop the server, and wait until it has exited.

        Raises:
            Unavailable: Its container does not confirm that.
        """

        async def confirmation() -> None:
            while self._read("current") != self._read("wanted"):  # noqa: ASYNC110 - another container writes it
                await asyncio.sleep(POLL_SECONDS)

        if self.running:
            write_changed(self._directory, {"wanted": f"stop {new_token()}".encode()})
        if not await finishes_within(STOP_SECONDS, confirmation()):
            raise Unavailable(f"the container {self._directory.parent.name}", "it has not stopped its server")

    def _read(self, name: str) -> str:
        try:
            return (self._directory / name).read_text().strip()
        except FileNotFoundError:
            return ""
