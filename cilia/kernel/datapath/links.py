"""Attaches programs through pinned BPF links, with atomic replacement and without duplicates.

A link holds its program in place for as long as a descriptor or a pin refers to it. Creating or
dropping one waits for an RCU grace period (10-15 ms); replacing its program takes microseconds and
loses no packet.
"""

import os
from enum import IntEnum
from pathlib import Path
from typing import Final, NamedTuple, Self

from cilia.kernel.datapath.descriptor import Descriptor, check_errno, ffi, get_pinned, lib
from cilia.kernel.datapath.errors import NotPinned
from cilia.kernel.datapath.programs import Program

BEFORE_ALL: Final = 1 << 3
"""BPF_F_BEFORE. Without a reference program, it attaches before all programs of a TCX hook."""


class AttachType(IntEnum):
    """Hook at which a program can be attached by a link; values of ``enum bpf_attach_type``."""

    CGROUP_INET4_CONNECT = 10
    CGROUP_INET6_CONNECT = 11
    CGROUP_UDP4_SENDMSG = 14
    CGROUP_UDP6_SENDMSG = 15
    CGROUP_UDP4_RECVMSG = 19
    CGROUP_UDP6_RECVMSG = 20
    CGROUP_INET4_GETPEERNAME = 29
    CGROUP_INET6_GETPEERNAME = 30
    CGROUP_INET_SOCK_RELEASE = 34
    SK_LOOKUP = 36
    XDP = 37
    TCX_INGRESS = 46
    TCX_EGRESS = 47


class LinkInfo(NamedTuple):
    """Properties of a link in the kernel."""

    id: int
    program_id: int
    ifindex: int
    """Index of the link's device; 0 if it is not a device link, or the device was deleted."""
    cgroup: int
    """ID (directory inode) of the link's cgroup; 0 if it has none, or the cgroup was deleted."""


class Link(Descriptor):
    """A program attached to a hook."""

    @classmethod
    def attach(cls, program: Program, hook: AttachType, target: int, flags: int = 0) -> Self:
        """Attach a program to a hook. Blocks on RTNL and RCU.

        Args:
            target: Index of the device, or descriptor of the cgroup or of the network namespace.
            flags: Hook-specific flags, such as XDP_FLAGS_SKB_MODE.

        Raises:
            KernelError: ENODEV, EEXIST (the program is already attached), or EINVAL (the kernel
                lacks the hook).
        """
        fd = lib.cilia_link_create(program.fileno(), target, int(hook), flags)
        return cls(check_errno(fd, f"attach {program.name} at {hook.name} of {target}"))

    @classmethod
    def attach_after(cls, program: Program, hook: AttachType, ifindex: int, program_id: int) -> Self:
        """Attach a program directly behind another one at a TCX hook; raises KernelError."""
        fd = lib.cilia_link_create_after(program.fileno(), ifindex, int(hook), program_id)
        return cls(check_errno(fd, f"attach {program.name} at {hook.name} of {ifindex}"))

    @classmethod
    def open_pinned(cls, path: Path) -> Self:
        """Open the link pinned at ``path``; raises NotPinned."""
        return cls(get_pinned(path))

    def update(self, program: Program) -> None:
        """Replace the program atomically. Every packet runs either the old or the new program."""
        result = lib.bpf_link_update(self.fileno(), program.fileno(), ffi.NULL)
        check_errno(result, f"replace the program of a link with {program.name}")

    def detach(self) -> None:
        """Detach the program immediately. Waits for an RCU grace period.

        The link itself exists until its last descriptor and pin are gone.
        """
        check_errno(lib.bpf_link_detach(self.fileno()), "detach a link")

    def info(self) -> LinkInfo:
        info = ffi.new("struct cilia_link_info *")
        check_errno(lib.cilia_link_info(self.fileno(), info), "get link info")
        return LinkInfo(info.id, info.program_id, info.ifindex, info.cgroup)


def ensure_attached(pin: Path, program: Program, hook: AttachType, ifindex: int, flags: int = 0) -> Link:
    """Ensure that a program is attached to a device's hook exactly once, through a pinned link.

    If an earlier process left a link at ``pin``, its program is replaced. If that link's device was
    deleted or is a different device, the link is recreated with ``flags``.

    Raises:
        KernelError: The device does not exist, or another program occupies the hook.
    """
    try:
        link = Link.open_pinned(pin)
    except NotPinned:
        pass
    else:
        with link:
            if link.info().ifindex == ifindex:
                link.update(program)
                return Link(os.dup(link.fileno()))
        pin.unlink()
    link = Link.attach(program, hook, ifindex, flags)
    link.pin(pin)
    return link
