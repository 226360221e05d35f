"""Manages clsact qdiscs on shared tc blocks, with one BPF filter per block.

A block's filter serves every device bound to it. A pod therefore needs one qdisc and no filter, and
one ``replace`` atomically changes the program of all pods. Layouts follow linux/rtnetlink.h and
linux/pkt_cls.h. Every call waits for the kernel's RTNL lock, so it must run in the worker thread,
not in the event loop.
"""

import errno
import socket
import struct
import sys
from contextlib import suppress
from enum import IntEnum
from typing import Final, NamedTuple, Self

from cilia.runtime.netlink.rtnetlink import (
    NLM_F_CREATE,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    Request,
    RtNetlink,
    attribute,
    attributes,
)

TCMSG: Final = struct.Struct("=BxxxIIII")
RTM_NEWQDISC: Final = 36
RTM_DELQDISC: Final = 37
RTM_GETQDISC: Final = 38
RTM_NEWTFILTER: Final = 44
RTM_DELTFILTER: Final = 45
RTM_GETTFILTER: Final = 46
TCM_IFINDEX_MAGIC_BLOCK: Final = 0xFFFF_FFFF
TC_H_CLSACT: Final = 0xFFFF_FFF1
CLSACT_HANDLE: Final = 0xFFFF_0000
TCA_KIND, TCA_OPTIONS, TCA_INGRESS_BLOCK, TCA_EGRESS_BLOCK = 1, 2, 13, 14
TCA_BPF_FD, TCA_BPF_NAME, TCA_BPF_FLAGS, TCA_BPF_ID = 6, 7, 8, 11
TCA_BPF_FLAG_ACT_DIRECT: Final = 1
ETH_P_ALL: Final = 3
PRIORITY: Final = 1
INFO: Final = PRIORITY << 16 | socket.htons(ETH_P_ALL)
HANDLE: Final = 0xC111A
"""Handle of Cilia's filters. It is distinctive, so that other filters are not replaced."""
HOST_HANDLE: Final = HANDLE + 1
"""Handle of the host firewall's filters."""
EGRESS_HANDLE: Final = HANDLE + 2
"""Handle of the egress gateway's filters, which have the priority of the main filters."""


class Filter(NamedTuple):
    """A filter of a block."""

    kind: str
    info: int
    """Priority in the upper half, protocol in the lower."""
    handle: int
    program_id: int
    """ID of the BPF program, or 0 if this is not a BPF filter."""

    @property
    def is_cilia(self) -> bool:
        """Whether the filter has the kind, priority, protocol and handle of Cilia's filters."""
        return (self.kind, self.info, self.handle) == ("bpf", INFO, HANDLE)

    @property
    def is_host_firewall(self) -> bool:
        """Whether the filter has the kind, priority, protocol and handle of the host firewall's."""
        return (self.kind, self.handle) == ("bpf", HOST_HANDLE) and self.info in _HOST_INFO.values()

    def __str__(self) -> str:
        return f"a {self.kind} filter of priority {self.info >> 16} with program {self.program_id}"


class Side(IntEnum):
    """The hooks of a clsact qdisc, as values of TC_H_MAKE(TC_H_CLSACT, TC_H_MIN_*)."""

    INGRESS = 0xFFFF_FFF2
    EGRESS = 0xFFFF_FFF3


_HOST_INFO: Final = {Side.INGRESS: INFO + (1 << 16), Side.EGRESS: INFO}
"""No priority precedes that of the main filters, but within a priority the newest runs first."""


class TcBlocks(NamedTuple):
    """Numbers of the tc blocks that all pods' devices share."""

    ingress: int
    egress: int


class TrafficControl:
    """Manages qdiscs and filters in the network namespace in which this object was created."""

    def __init__(self) -> None:
        self._netlink = RtNetlink()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the netlink socket."""
        self._netlink.close()

    def bind_to_blocks(self, ifindex: int, blocks: TcBlocks) -> None:
        """Add a clsact qdisc to a device, with shared blocks for ingress and egress.

        Raises:
            OSError: EEXIST if the device already has the qdisc; ENODEV if it does not exist.
        """
        self._netlink.call(*bind_to_blocks(ifindex, blocks))

    def ensure_clsact(self, ifindex: int) -> None:
        """Give a device a clsact qdisc of its own unless it has one."""
        with suppress(FileExistsError):
            self._netlink.call(*_add_clsact(ifindex))

    def replace_block_filter(self, block: int, program_fd: int, name: str) -> None:
        """Atomically set the direct-action program of all devices that are bound to a block.

        Raises:
            OSError: ENOENT or EINVAL if no device is bound to the block.
        """
        self._replace_filter(_tcmsg(TCM_IFINDEX_MAGIC_BLOCK, HANDLE, block, INFO), program_fd, name)

    def replace_filter(self, ifindex: int, side: Side, program_fd: int, name: str, handle: int = HANDLE) -> None:
        """Set the direct-action program on one hook of a device that has no shared block."""
        self._replace_filter(_tcmsg(ifindex, handle, side, INFO), program_fd, name)

    def delete_filter(self, ifindex: int, side: Side, handle: int = HANDLE) -> None:
        """Delete Cilia's filter from one hook of a device, if it exists. Other filters stay."""
        self._delete_filter(_tcmsg(ifindex, handle, side, INFO))

    def replace_host_filter(self, ifindex: int, parent: int, side: Side, program_fd: int, name: str) -> None:
        """Set the host firewall's program. :meth:`list_filters` explains the first arguments."""
        self._replace_filter(_tcmsg(ifindex, HOST_HANDLE, parent, _HOST_INFO[side]), program_fd, name)

    def delete_host_filter(self, ifindex: int, parent: int, side: Side) -> None:
        """Delete the host firewall's filter from a hook or a block, if it exists."""
        self._delete_filter(_tcmsg(ifindex, HOST_HANDLE, parent, _HOST_INFO[side]))

    def _delete_filter(self, message: bytes) -> None:
        try:
            self._netlink.call(RTM_DELTFILTER, 0, message + attribute(TCA_KIND, b"bpf\0"))
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EINVAL, errno.ENODEV):
                raise

    def bound_blocks(self) -> dict[int, tuple[int, int]]:
        """Return ifindex -> (ingress block, egress block) for each clsact. 0 means no block."""
        found = {}
        for payload in self._netlink.dump(RTM_GETQDISC, _tcmsg(0, 0, 0, 0)):
            _, ifindex, *_ = TCMSG.unpack_from(payload)
            given = attributes(payload[TCMSG.size :])
            if given.get(TCA_KIND) == b"clsact\0":
                blocks = (given.get(kind, bytes(4)) for kind in (TCA_INGRESS_BLOCK, TCA_EGRESS_BLOCK))
                ingress, egress = (int.from_bytes(each[:4], sys.byteorder) for each in blocks)
                found[ifindex] = ingress, egress
        return found

    def delete_clsact(self, ifindex: int) -> None:
        """Delete a device's clsact qdisc, together with its filters."""
        self._netlink.call(RTM_DELQDISC, 0, _tcmsg(ifindex, CLSACT_HANDLE, TC_H_CLSACT, 0))

    def block_filters(self, block: int) -> list[Filter]:
        """Return all filters of a block."""
        return self.list_filters(TCM_IFINDEX_MAGIC_BLOCK, block)

    def filter_program(self, ifindex: int, side: Side) -> int:
        """Return the ID of the program in Cilia's filter on one hook of a device; 0: none."""
        return next((each.program_id for each in self.list_filters(ifindex, side) if each.is_cilia), 0)

    def list_filters(self, ifindex: int, parent: int) -> list[Filter]:
        """Return filters in the order in which they run.

        Args:
            parent: A side of the device, or a block if ``ifindex`` is TCM_IFINDEX_MAGIC_BLOCK.
        """
        found = []
        for payload in self._netlink.dump(RTM_GETTFILTER, _tcmsg(ifindex, 0, parent, 0)):
            _, _, handle, _, info = TCMSG.unpack_from(payload)
            given = attributes(payload[TCMSG.size :])
            options = attributes(given.get(TCA_OPTIONS, b""))
            if handle and options:
                program = int.from_bytes(options.get(TCA_BPF_ID, b""), sys.byteorder)
                found.append(Filter(given[TCA_KIND].rstrip(b"\0").decode(), info, handle, program))
        return found

    def delete_block_filter(self, block: int, found: Filter) -> None:
        """Delete a filter of a block if it still exists. The filter need not be Cilia's."""
        message = _tcmsg(TCM_IFINDEX_MAGIC_BLOCK, found.handle, block, found.info)
        with suppress(FileNotFoundError):
            self._netlink.call(RTM_DELTFILTER, 0, message + attribute(TCA_KIND, found.kind.encode() + b"\0"))

    def _replace_filter(self, message: bytes, program_fd: int, name: str) -> None:
        options = attribute(TCA_BPF_FD, struct.pack("=I", program_fd))
        options += attribute(TCA_BPF_NAME, name.encode() + b"\0")
        options += attribute(TCA_BPF_FLAGS, struct.pack("=I", TCA_BPF_FLAG_ACT_DIRECT))
        message += attribute(TCA_KIND, b"bpf\0") + attribute(TCA_OPTIONS, options)
        self._netlink.call(RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_REPLACE, message)


def bind_to_blocks(ifindex: int, blocks: TcBlocks) -> Request:
    """Return a request that adds a clsact qdisc with two shared blocks, whose IDs must not be 0."""
    sides = attribute(TCA_INGRESS_BLOCK, struct.pack("=I", blocks.ingress))
    sides += attribute(TCA_EGRESS_BLOCK, struct.pack("=I", blocks.egress))
    return _add_clsact(ifindex, sides)


def bind_ingress_to_block(ifindex: int, block: int) -> Request:
    """Return a request that adds a clsact qdisc with a shared block for ingress only."""
    return _add_clsact(ifindex, attribute(TCA_INGRESS_BLOCK, struct.pack("=I", block)))


def _add_clsact(ifindex: int, sides: bytes = b"") -> Request:
    message = _tcmsg(ifindex, CLSACT_HANDLE, TC_H_CLSACT, 0) + attribute(TCA_KIND, b"clsact\0") + sides
    return Request(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, message)


def _tcmsg(ifindex: int, handle: int, parent: int, info: int) -> bytes:
    """Pack ``struct tcmsg``. For a shared block, ``parent`` is the block's ID."""
    return TCMSG.pack(socket.AF_UNSPEC, ifindex, handle, parent, info)
