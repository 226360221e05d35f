"""Subscribes to rtnetlink notifications about changes in a network namespace."""

import errno
import socket
import struct
from array import array
from collections.abc import Callable, Sequence
from enum import IntFlag
from typing import Final, Self

from cilia.runtime.concurrency.notify import wait_readable
from cilia.runtime.netlink.requests import IFINFOMSG, IFLA_IFNAME, RTM_DELLINK, RTM_NEWLINK, RTM_NEWROUTE
from cilia.runtime.netlink.rtnetlink import HEADER, NLM_F_REPLACE, RECEIVE_BYTES, attributes

TYPE: Final = struct.Struct("=4xH")
"""The type field of a netlink header, which follows the length."""
RTM_NEWNETCONF: Final = 80
NETCONFA_FORWARDING, NETCONFA_RP_FILTER = 2, 3
SO_ATTACH_FILTER: Final = 26
LOAD_HALF, JUMP_IF_EQUAL, JUMP_IF_SET, RETURN = 0x28, 0x15, 0x45, 0x06
ROUTE_REPLACED: Final = NLM_F_REPLACE << 16 | RTM_NEWROUTE
"""A message type with a flag that it must have. A replaced route causes no RTM_DELROUTE."""
Kinds = int | tuple[int, ...]


class Subject(IntFlag):
    """Multicast groups of rtnetlink."""

    LINKS = 0x1
    NEIGHBOURS = 0x4
    TC = 0x8
    ADDRESSES = 0x10 | 0x100
    ROUTES = 0x40 | 0x400
    RULES = 0x80 | 0x40000
    NETCONF = 0x800000 | 0x1000000
    """Some sysctls of devices, among them ``forwarding``."""


class Monitor:
    """A non-blocking subscription to netlink notifications in the current network namespace.

    Notifications only signal that something changed. The caller then reads the kernel's state,
    because notifications can be redundant, incomplete or lost (ENOBUFS).

    Args:
        subject: Multicast groups of ``protocol``; for rtnetlink, a :class:`Subject`.
        kind: The relevant message types, such as RTM_DELLINK; 0 for all. The kernel discards the
            others, so they do not wake the agent.
        ignores: Returns True for a message that is not relevant.
    """

    def __init__(
        self,
        subject: int,
        kind: Kinds = 0,
        ignores: Callable[[bytes], bool] = lambda _: False,
        *,
        protocol: int = socket.NETLINK_ROUTE,
    ) -> None:
        self._ignores = ignores
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
        if kind:
            attach_filter(self._socket, _accept_types((kind,) if isinstance(kind, int) else kind))
        self._socket.bind((0, subject))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def drain(self) -> bool:
        """Read all queued notifications. Return True if one is relevant or some were lost."""
        counts = False
        while True:
            try:
                notification = self._socket.recv(RECEIVE_BYTES)
                counts = counts or not self._ignores(notification)
            except BlockingIOError:
                return counts
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                counts = True

    async def watch(self, notification: Callable[[], None]) -> None:
        """Call ``notification`` after each change, perhaps once for several, until cancelled."""
        while True:
            await wait_readable(self._socket)
            if self.drain():
                notification()


def attach_filter(opened: socket.socket, instructions: Sequence[tuple[int, int, int, int]]) -> None:
    """Give a socket a classic BPF filter."""
    code = array("B", b"".join(struct.pack("HBBI", *each) for each in instructions))
    opened.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(instructions), code.buffer_info()[0]))


def _accept_types(kinds: Sequence[int]) -> list[tuple[int, int, int, int]]:
    instructions = []
    for flag, kind in (divmod(each, 1 << 16) for each in kinds):
        accept = [(LOAD_HALF, 0, 0, 6), (JUMP_IF_SET, 0, 1, socket.htons(flag))] if flag else []
        accept.append((RETURN, 0, 0, RECEIVE_BYTES))
        instructions += [(LOAD_HALF, 0, 0, 4), (JUMP_IF_EQUAL, 0, len(accept), socket.htons(kind)), *accept]
    return [*instructions, (RETURN, 0, 0, 0)]


def changes_rp_filter(notification: bytes) -> bool:
    """Return true if an RTM_NEWNETCONF is about rp_filter alone, unlike that of a new device."""
    given = attributes(notification[HEADER.size + 4 :])
    return NETCONFA_RP_FILTER in given and NETCONFA_FORWARDING not in given


def turns_off_forwarding(notification: bytes) -> bool:
    """Return true if an RTM_NEWNETCONF says that the host or a device does not forward."""
    return attributes(notification[HEADER.size + 4 :]).get(NETCONFA_FORWARDING) == bytes(4)


def link_name(notification: bytes) -> str:
    """Return the name of the device in a notice about a link, or an empty text for another one."""
    if TYPE.unpack_from(notification)[0] not in (RTM_NEWLINK, RTM_DELLINK):
        return ""
    name = attributes(notification[HEADER.size + IFINFOMSG.size :]).get(IFLA_IFNAME, b"")
    return name.rstrip(b"\0").decode(errors="replace")
