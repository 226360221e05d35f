"""Finds containers that use a network other than Cilia's, and therefore have no policy.

They were started before the plugin was configured, or by a runtime that calls no plugins. Each has
a link whose peer is in another network namespace. The scan runs only when the kernel reports a link
change, and searches processes for names only if such links exist. Containers on macvlan or ipvlan
have no host-side device and are not detected.
"""

import asyncio
import logging
import os
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from cilia.concurrency.notify import Wakeup
from cilia.net.netns import NoNetworkNamespace, open_netns
from cilia.netlink.rtnetlink import RtNetlink
from services.agent.netlink.notices import Notices
from services.agent.netlink.queries import netns_id, read_links
from services.agent.netlink.worker import Worker

log = logging.getLogger(__name__)

PAUSE_SECONDS: Final = 1.0
"""Pause before a look, in which more changes come."""
RETRY_SECONDS: Final = 5.0
MAX_RETRY_SECONDS: Final = 600.0
"""First and longest time after which a link is followed again that led to no process yet."""
_OURS: Final = re.compile(r"lxc\d+")
_CONTAINER: Final = re.compile(r"[0-9a-f]{64}")
"""Id of a container, which all runtimes write into the name of its cgroup."""
_STARTING: Final = re.compile(r"runc:\[.*|crun")
"""Names of a container's first process until it is what the container runs."""
SHORT_ID: Final = 12
NOT_NUMBERED: Final = -1


class Container(NamedTuple):
    """A container, or whatever else is behind a link."""

    device: str
    process: str
    """Its first process; empty: none has been found."""


Containers = Mapping[int, Container]
"""Index of a device of the node -> container behind it."""


class UnprotectedContainers:
    """Containers that aren't ours, as of the last look. ``watch`` and ``run`` go to the supervisor.

    Args:
        notices: Notices of links; closed with this.
        worker: Thread in the node's network namespace.
        uplinks: Indices of devices that lead to other nodes, though these may be on this machine.
    """

    def __init__(self, notices: Notices, worker: Worker, uplinks: Collection[int]) -> None:
        self._notices = notices
        self._worker = worker
        self._uplinks = frozenset(uplinks)
        self._changed = Wakeup()
        self._found: Containers = {}

    def close(self) -> None:
        """Give the socket back."""
        self._notices.close()

    def descriptions(self) -> tuple[str, ...]:
        """Return one of each, such as ``container 0123456789ab (nginx) by veth3``."""
        return tuple(f"{each.process} by {each.device}" for each in self._found.values() if each.process)

    async def watch(self) -> None:
        """Hear of links that change, until cancelled."""
        await self._notices.watch(self._changed.set)

    async def run(self) -> None:
        """Look after each change, until cancelled."""
        patience = RETRY_SECONDS
        while True:
            is_complete = await self._look()
            has_changed = await self._changed.wait(None if is_complete else patience)
            patience = RETRY_SECONDS if has_changed else min(2 * patience, MAX_RETRY_SECONDS)
            await asyncio.sleep(PAUSE_SECONDS)

    async def _look(self) -> bool:
        """Look once; return whether all is known that there is."""
        try:
            self._found = await self._worker.run(read_containers, self._uplinks, self._found)
        except OSError as error:  # such as of a list that changed all the while
            log.info("failed to list containers on non-Cilia networks, will retry: %s", error)
            return False
        return all(each.process for each in self._found.values())


def read_containers(uplinks: Collection[int], known: Containers) -> Containers:
    """Return the containers of others. Blocks, in the node's namespace.

    Args:
        known: Those of the last look; they aren't searched for again.
    """
    with RtNetlink() as netlink:
        links = {
            index: link
            for index, link in read_links(netlink).items()
            if link.other_netns is not None and index not in uplinks and not _OURS.fullmatch(link.name)
        }
        found = {index: known[index] for index in links if index in known and known[index].process}
        processes = _first_processes(netlink) if found.keys() != links.keys() else {}
    for index in links.keys() - found.keys():
        found[index] = Container(links[index].name, describe_process(processes.get(links[index].other_netns, 0)))
    return found


def oldest_processes() -> dict[int, int]:
    """Return the oldest process of each network namespace, by the number of its inode. Blocks."""
    oldest: dict[int, int] = {}
    for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdecimal()):
        with suppress(OSError):  # it has ended
            oldest.setdefault(os.stat(f"/proc/{pid}/ns/net").st_ino, pid)
    return oldest


def _first_processes(netlink: RtNetlink) -> dict[int | None, int]:
    """Return the oldest process of each network namespace, as this one numbers them."""
    found: dict[int | None, int] = {}
    for pid in oldest_processes().values():
        with suppress(NoNetworkNamespace), open_netns(f"/proc/{pid}/ns/net") as netns:
            found[netns_id(netlink, netns)] = pid
    found.pop(NOT_NUMBERED, None)
    return found


def describe_process(pid: int) -> str:
    """Return a process, and the container that it is of; empty if there is none yet.

    It names itself, with any bytes that it likes; a terminal may show what we return.
    """
    try:
        given = Path(f"/proc/{pid}/comm").read_text(errors="replace").strip()
        container = _CONTAINER.search(Path(f"/proc/{pid}/cgroup").read_text(errors="replace"))
    except OSError:
        return ""
    if _STARTING.fullmatch(given):
        return ""
    name = "".join(each if each.isascii() and each.isprintable() else "?" for each in given)
    return f"container {container[0][:SHORT_ID]} ({name})" if container else f"process {pid} ({name})"
