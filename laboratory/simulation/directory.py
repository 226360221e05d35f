"""A directory of policies, and the real ``cilia policy watch`` on it as a simulated process."""

import asyncio
import os
from itertools import count
from pathlib import Path
from typing import Final

from cilia.bus import Bus, BusConfig, open_bus
from cilia.cli.commands.cli import build_parser
from cilia.cli.commands.policy.watch import watch_directory
from cilia.client.session import Session
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.policies import PoliciesChanged, SyncPolicies

WATCHER: Final = "watcher"
POLL_SECONDS: Final = 0.2

Sync = tuple[dict[str, str], int]
"""The text of each file in a successful sync, and the revision of that sync."""


class Directory:
    """The files, each with one policy."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._writes = count(1)
        self._syncs: list[Sync] = []

    async def watch(self, nats: BusConfig, cluster: str) -> None:
        """Run the watcher until it is killed."""
        self._path.mkdir(exist_ok=True)
        arguments = build_parser(("policy",)).parse_args(("policy", "watch", str(self._path), "--owner", WATCHER))
        async with open_bus(nats, cluster=cluster, name=WATCHER) as bus:
            await watch_directory(arguments, _RecordingSession(bus, cluster, self._syncs))

    async def change(self, name: str, text: str | None) -> int:
        """Write or delete a file, wait until the watcher has synced, and return the revision."""
        path, earlier = self._path / f"{name}.json", len(self._syncs)
        if text is None:
            path.unlink(missing_ok=True)
        else:
            path.write_text(text)
            os.utime(path, (0, next(self._writes)))  # the real clock would make a run irreproducible
        while True:
            for files, revision in self._syncs[earlier:]:
                if files.get(path.name) == text:
                    return revision
            await asyncio.sleep(POLL_SECONDS)


class _RecordingSession(Session):
    def __init__(self, bus: Bus, cluster: str, syncs: list[Sync]) -> None:
        super().__init__(bus, cluster)
        self._syncs = syncs

    async def change(self, call: Call[Q, R], message: Q) -> R:
        """Send a policy change, and record it if it is a successful sync."""
        changed = await super().change(call, message)
        if isinstance(message, SyncPolicies) and isinstance(changed, PoliciesChanged):
            self._syncs.append(({file.name: file.text for file in message.files}, changed.revision))
        return changed
