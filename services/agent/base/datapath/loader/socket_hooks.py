"""Attaches the BPF programs for socket-level load balancing (bpf/sockets.c) to the host's root
cgroup, once a Service exists.

The root of a cgroup namespace looks like the host's root and also accepts programs, but they would
not run for processes outside it. The two are distinguished by inode number.
"""

import errno
import os
import socket
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from cilia.abi.enums import SocketConstant
from cilia.contracts.agent import LoopName
from cilia.kernel.datapath.descriptor import Descriptor
from cilia.kernel.datapath.errors import MapMismatch
from cilia.kernel.datapath.features import mount_points
from cilia.kernel.datapath.links import AttachType, Link
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.datapath.loader.attachments import LINK, SOCKET_LINKS, drop_links
from services.agent.base.datapath.loader.auxiliary import AuxiliaryBpfObject
from services.agent.base.datapath.loader.datapath import load_auxiliary
from services.agent.base.datapath.loader.settings import SocketScope

ROOT_CGROUP: Final = 1
OWN_MAPS: Final = "socket_"
"""Prefix of the maps that no other object has (bpf/lib/socket/state.h)."""
HOOKS: Final = {
    "release": AttachType.CGROUP_INET_SOCK_RELEASE,
    "getpeername4": AttachType.CGROUP_INET4_GETPEERNAME,
    "getpeername6": AttachType.CGROUP_INET6_GETPEERNAME,
    "recvmsg4": AttachType.CGROUP_UDP4_RECVMSG,
    "recvmsg6": AttachType.CGROUP_UDP6_RECVMSG,
    "sendmsg4": AttachType.CGROUP_UDP4_SENDMSG,
    "sendmsg6": AttachType.CGROUP_UDP6_SENDMSG,
    "connect4": AttachType.CGROUP_INET4_CONNECT,
    "connect6": AttachType.CGROUP_INET6_CONNECT,
}
"""Program -> hook. Reverse translation is attached first, so that no client sees a backend."""


class SocketHooks(AuxiliaryBpfObject):
    """The programs at the hooks of a cgroup."""

    NAME = LoopName.SOCKET_HOOKS
    DIRECTORY = SOCKET_LINKS
    LOSS = "host processes may be unable to reach Services"
    _is_demanded = False

    @property
    def is_wanted(self) -> bool:
        """Whether the hooks are enabled, and this agent or a previous one has seen a Service."""
        return self._config.balancer.sockets is not SocketScope.OFF and (self._is_demanded or self._pins.exists())

    def enable(self) -> None:
        """Attach the programs, because a Service exists."""
        self._is_demanded = True
        self.repair()

    def _load(self) -> LoadedObject:
        while True:
            try:
                return load_auxiliary(self._config, self._devices, "sockets.o")
            except MapMismatch as mismatch:
                if not mismatch.map.startswith(OWN_MAPS):
                    raise
                (self._pins.parent / mismatch.map).unlink()

    def _attach(self, objects: LoadedObject) -> str:
        held = {name: self._update_link(objects, name) for name in HOOKS}
        if named := self._config.balancer.cgroup:
            if not _is_cgroup(Path(named)):
                return f"balancer.cgroup: {named} is not a cgroup v2 directory"
            self._attach_to_cgroup(objects, held, Path(named))
            return ""
        if {*held.values()} != {ROOT_CGROUP}:
            top = top_cgroup()
            if top is None:
                return "cgroup v2 is not mounted"
            if self._attach_to_cgroup(objects, held, top) != ROOT_CGROUP:
                return (
                    f"socket load balancing covers only {top}, which is not the host's root cgroup; "
                    "mount the root cgroup for the agent, or set balancer.cgroup to this one"
                )
        return (
            ""
            if is_hooked()
            else "the BPF programs for socket load balancing are attached, but a test connection did not trigger them"
        )

    def _update_link(self, objects: LoadedObject, name: str) -> int:
        """Point a pinned link to the current program. Return its cgroup ID, or 0 if it has none."""
        pin, program = self._pins / f"{LINK}{name}", objects.program(name)
        if not pin.exists():
            return 0
        with Link.open_pinned(pin) as link:
            info = link.info()
            if info.cgroup and info.program_id != program.id:
                link.update(program)
        return info.cgroup

    def _attach_to_cgroup(self, objects: LoadedObject, held: dict[str, int], directory: Path) -> int:
        """Attach all programs to a cgroup, moving those attached elsewhere. Return its ID."""
        with Descriptor(os.open(directory, os.O_RDONLY | os.O_DIRECTORY)) as opened:
            cgroup = os.fstat(opened.fileno()).st_ino
            for name in (name for name in HOOKS if held[name] != cgroup):
                with Link.attach(objects.program(name), HOOKS[name], opened.fileno()) as link:
                    drop_links(self._pins, (f"{LINK}{other}" for other in HOOKS if other != name))
                    link.pin(self._pins / f"{LINK}{name}")
        return cgroup


def top_cgroup() -> Path | None:
    """Return the topmost mounted cgroup. It is the oldest, so it has the lowest inode number."""
    return min(filter(_is_cgroup, mount_points(b"cgroup2")), key=lambda path: path.stat().st_ino, default=None)


def _is_cgroup(directory: Path) -> bool:
    return os.path.exists(directory / "cgroup.controllers")


def is_hooked() -> bool:
    """Return True if the hooks treat this thread's sockets as the node's. Sends no packet."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        return probe.connect_ex((str(IPv4Address(SocketConstant.PROBE_ADDRESS)), 0)) == errno.EALREADY
