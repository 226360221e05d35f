"""Finds containers that use a network other than Cilia's, and therefore have no policy.

Such containers were started before the plugin was configured, or by a runtime that calls no
plugins. Each has a link whose peer is in another network namespace. The scan runs only when the
kernel reports a link change. If it finds such a link, it searches the host's processes to identify
the container. Containers on macvlan or ipvlan have no host-side device and are not detected.
"""

import asyncio
import logging
import os
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.net.netns import NoNetworkNamespace, open_netns
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.datapath.netlink.notifications import Monitor
from services.agent.base.datapath.netlink.queries import netns_id, read_links
from services.agent.base.datapath.netlink.worker import Worker

log = logging.getLogger(__name__)

DEBOUNCE_SECONDS: Final = 1.0
"""Delay before a scan, so that several link changes are handled together."""
RETRY_SECONDS: Final = 5.0
MAX_RETRY_SECONDS: Final = 600.0
"""First and maximum delay before rescanning a link for which no process was found."""
_POD_LINK_NAME: Final = re.compile(r"lxc\d+")
_CONTAINER: Final = re.compile(r"[0-9a-f]{64}")
"""A container ID. All runtimes put it into the name of the container's cgroup."""
_STARTING: Final = re.compile(r"runc:\[.*|crun")
"""Names of a container's first process before it executes the container's command."""
SHORT_ID_LENGTH: Final = 12
NO_NETNS_ID: Final = -1


class Container(NamedTuple):
    """A container, or whatever else is behind a link."""

    device: str
    process: str
    """Description of its first process; empty if none was found."""


Containers = Mapping[int, Container]
"""Index of a device of the node -> container behind it."""


class UnprotectedContainers:
    """Tracks containers on other networks. The supervisor runs ``watch`` and ``run``.

    Args:
        notifications: Netlink notifications about links. :meth:`close` closes them.
        worker: Thread in the node's network namespace.
        uplinks: Devices to ignore, because they lead to other nodes, possibly on this machine.
    """

    def __init__(self, notifications: Monitor, worker: Worker, uplinks: Collection[int]) -> None:
        self._notifications = notifications
        self._worker = worker
        self._uplinks = frozenset(uplinks)
        self._changed = Wakeup()
        self._found: Containers = {}

    def close(self) -> None:
        """Close the netlink socket."""
        self._notifications.close()

    def descriptions(self) -> tuple[str, ...]:
        """Describe each container, as in ``container 0123456789ab (nginx) by veth3``."""
        return tuple(f"{each.process} by {each.device}" for each in self._found.values() if each.process)

    async def watch(self) -> None:
        """Receive link notifications until cancelled."""
        await self._notifications.watch(self._changed.set)

    async def run(self) -> None:
        """Scan after each link change, until cancelled."""
        retry_seconds = RETRY_SECONDS
        while True:
            is_complete = await self._scan()
            has_changed = await self._changed.wait(None if is_complete else retry_seconds)
            retry_seconds = RETRY_SECONDS if has_changed else min(2 * retry_seconds, MAX_RETRY_SECONDS)
            await asyncio.sleep(DEBOUNCE_SECONDS)

    async def _scan(self) -> bool:
        """Scan once. Return True if a process was found for every link."""
        try:
            self._found = await self._worker.run(read_containers, self._uplinks, self._found)
        except OSError as error:  # for example, link changes kept interrupting the dump
            log.info("failed to list containers on non-Cilia networks, will retry: %s", error)
            return False
        return all(each.process for each in self._found.values())


def read_containers(uplinks: Collection[int], known: Containers) -> Containers:
    """Return the containers on other networks. Blocks, and must run in the node's namespace.

    Args:
        known: The result of the previous scan. Its processes are not searched for again.
    """
    with RtNetlink() as netlink:
        links = {
            index: link
            for index, link in read_links(netlink).items()
            if link.other_netns is not None and index not in uplinks and not _POD_LINK_NAME.fullmatch(link.name)
        }
        found = {index: known[index] for index in links if index in known and known[index].process}
        processes = _processes_by_netns_id(netlink) if found.keys() != links.keys() else {}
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


def _processes_by_netns_id(netlink: RtNetlink) -> dict[int | None, int]:
    """Return the oldest process of each network namespace, keyed by netlink namespace ID."""
    found: dict[int | None, int] = {}
    for pid in oldest_processes().values():
        with suppress(NoNetworkNamespace), open_netns(f"/proc/{pid}/ns/net") as netns:
            found[netns_id(netlink, netns)] = pid
    found.pop(NO_NETNS_ID, None)
    return found


def describe_process(pid: int) -> str:
    """Describe a process and its container. The result is empty if it is missing or starting.

    Unprintable characters are replaced, because a process chooses its own name and the result may
    be shown on a terminal.
    """
    try:
        given = Path(f"/proc/{pid}/comm").read_text(errors="replace").strip()
        container = _CONTAINER.search(Path(f"/proc/{pid}/cgroup").read_text(errors="replace"))
    except OSError:
        return ""
    if _STARTING.fullmatch(given):
        return ""
    name = "".join(each if each.isascii() and each.isprintable() else "?" for each in given)
    return f"container {container[0][:SHORT_ID_LENGTH]} ({name})" if container else f"process {pid} ({name})"
