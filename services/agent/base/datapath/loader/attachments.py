"""Attaches the BPF programs to host devices, which other software may also use.

A pinned TCX link places each program ahead of third-party programs. On kernels without TCX, a
clsact filter with Cilia's own handle is used. Both outlive the agent and are replaced atomically
when it restarts. Attachments that a change of uplinks or routing mode made obsolete are removed.
"""

import errno
import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cilia.kernel.datapath.errors import KernelError, NotPinned
from cilia.kernel.datapath.links import BEFORE_ALL, AttachType, Link, LinkInfo, ensure_attached
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.netlink.rtnetlink import RtNetlink
from cilia.runtime.netlink.tc import Side, TrafficControl
from services.agent.base.datapath.loader.devices import HOST, NET, NodeDevices
from services.agent.base.datapath.loader.uplinks import POD_DEVICE
from services.agent.base.datapath.netlink.queries import ifindex, read_links

log = logging.getLogger(__name__)

INSPECT_DNS: Final = "inspect_dns"
LINK: Final = "link_"
"""Prefix of the names of links' pins."""
HOST_LINK: Final = f"{LINK}host_"
"""Prefix of the host firewall's links, which :mod:`.host_hooks` manages."""
EGRESS_LINK: Final = f"{LINK}egress_"
"""Prefix of the egress gateway's links, which :mod:`.egress_hooks` manages."""
SOCKET_LINKS, XDP_LINKS = "links_sockets", "links_xdp"
"""Subdirectories of the pin directory for the links of the socket and XDP programs."""
NO_TCX: Final = (errno.EINVAL, errno.EOPNOTSUPP)
FROM_POD, TO_POD = "from_pod", "to_pod"
FROM_OVERLAY, TO_OVERLAY = "from_overlay", "to_overlay"
FROM_UPLINK, TO_UPLINK = "from_uplink", "to_uplink"
FROM_WIREGUARD: Final = "from_wireguard"


@dataclass(frozen=True, slots=True)
class AttachPoint:
    """One side of one device, and the program that belongs there."""

    program: str
    side: Side
    ifindex: int

    @property
    def pin(self) -> str:
        """Name of its link's pin; by the device's index, since bpffs refuses names with dots."""
        return f"{LINK}{self.program}_{self.ifindex}"


def attach_points(devices: NodeDevices) -> list[AttachPoint]:
    """Return the programs of the node's own devices, in the order in which to replace them.

    ``to_uplink`` comes first, because it reads packet marks that the other programs set.
    """
    found = [
        AttachPoint(program, side, uplink)
        for program, side in ((TO_UPLINK, Side.EGRESS), (FROM_UPLINK, Side.INGRESS))
        for uplink in devices.hooked
    ]
    found += [
        AttachPoint(FROM_WIREGUARD, Side.INGRESS, each) for each in devices.wireguard if each not in devices.hooked
    ]
    if devices.vxlan:
        found.append(AttachPoint(FROM_OVERLAY, Side.INGRESS, devices.vxlan))
        found.append(AttachPoint(TO_OVERLAY, Side.EGRESS, devices.vxlan))
    return found


def drop_pod_links(pins: Path) -> None:
    """Detach the TCX links that agents of format version 2 gave to busy pods.

    The pods' tc block has the same program, so no packet is affected.
    """
    pod_link = f"{LINK}{FROM_POD}_"
    drop_links(pins, [pin.name for pin in pins.glob(f"{LINK}*") if not pin.name.startswith(pod_link)])


def attach_all(objects: LoadedObject, pins: Path, points: Sequence[AttachPoint], control: TrafficControl) -> None:
    """Attach each program exactly once, and remove Cilia's obsolete attachments.

    A device that is gone is skipped.

    Raises:
        KernelError, OSError: The kernel refuses to attach a program.
    """
    with_filters = [point for point in points if not _attach_link(objects, pins, point)]
    for point in with_filters:
        try:
            control.ensure_clsact(point.ifindex)
            control.replace_filter(point.ifindex, point.side, objects.program(point.program).fileno(), point.program)
        except OSError as error:
            if error.errno != errno.ENODEV:
                raise
    others = {pin.name for prefix in (HOST_LINK, EGRESS_LINK) for pin in pins.glob(f"{prefix}*")}
    drop_links(pins, {point.pin for point in points} | others)
    if with_filters:
        log.info("this kernel has no TCX; attaching to the node's devices with clsact filters")
        drop_filters(control, {(point.ifindex, point.side) for point in with_filters})


def pin_dns_inspector(objects: LoadedObject, pins: Path) -> None:
    """Pin the program that the DNS proxy runs, atomically in place of its predecessor."""
    fresh = pins / f"{INSPECT_DNS}_next"
    fresh.unlink(missing_ok=True)
    objects.program(INSPECT_DNS).pin(fresh)
    fresh.rename(pins / INSPECT_DNS)


def drop_links(pins: Path, wanted: Iterable[str] = ()) -> None:
    """Detach the programs of pinned links that aren't wanted."""
    for pin in unwanted_pins((each.name for each in pins.glob(f"{LINK}*")), wanted):
        drop_link(pins / pin)
        log.info("detached a BPF program from a device that no longer needs it", extra={"link": pin})


def drop_link(pin: Path) -> None:
    """Detach the program of a pinned link."""
    with Link.open_pinned(pin) as link:
        link.detach()  # unpinning alone would detach it only after a delay
    pin.unlink()


def drop_all_links(pins: Path) -> None:
    """Detach all pinned links, including those of the socket and XDP programs."""
    for directory in (pins / SOCKET_LINKS, pins / XDP_LINKS):
        if directory.exists():
            drop_links(directory)
            directory.rmdir()
    drop_links(pins)
    for pin in pins.glob(f"{INSPECT_DNS}*"):
        pin.unlink()


def drop_stale_links(pins: Path) -> None:
    """Detach all programs if cilia_host is missing, as when a node's container was recreated.

    The kernel removes the old network namespace with a delay. Until then, the pinned links refer to
    devices in it, whose indexes may equal those of the new devices.
    """
    if not ifindex(HOST):
        drop_all_links(pins)


def unwanted_pins(present: Iterable[str], wanted: Iterable[str]) -> list[str]:
    """Return the names of the link pins that are not in ``wanted``, sorted."""
    return sorted({name for name in present if name.startswith(LINK)} - {*wanted})


def drop_filters(control: TrafficControl, wanted: Iterable[tuple[int, Side]] = ()) -> None:
    """Remove Cilia's clsact filters from the node's devices, except those in ``wanted``."""
    with RtNetlink() as netlink:
        devices = {index: link.name for index, link in read_links(netlink).items()}
    for device, side in sides_without_filter(devices, wanted):
        control.delete_filter(device, side)


def sides_without_filter(devices: dict[int, str], wanted: Iterable[tuple[int, Side]]) -> list[tuple[int, Side]]:
    """Return the device sides from which to remove Cilia's clsact filter, skipping pod devices.

    Args:
        devices: Index -> name, of all devices of the node.
        wanted: Sides that keep their filter.
    """
    wanted = frozenset(wanted)
    own = [ifindex for ifindex, name in devices.items() if name != NET and not POD_DEVICE.fullmatch(name)]
    return [(ifindex, side) for ifindex in own for side in Side if (ifindex, side) not in wanted]


def attached_program(pins: Path, point: AttachPoint) -> int:
    """Return the program that a pinned link holds at an attach point; 0: none."""
    link = read_link(pins, point)
    return link.program_id if link else 0


def read_link(pins: Path, point: AttachPoint) -> LinkInfo | None:
    """Return the pinned link of an attach point, if it is still attached."""
    try:
        with Link.open_pinned(pins / point.pin) as link:
            info = link.info()
    except NotPinned:
        return None
    return info if info.ifindex == point.ifindex else None


def _attach_link(objects: LoadedObject, pins: Path, point: AttachPoint) -> bool:
    """Attach a program with a TCX link. Return False if the kernel does not support TCX."""
    hook = AttachType.TCX_INGRESS if point.side is Side.INGRESS else AttachType.TCX_EGRESS
    program = objects.program(point.program)
    try:
        ensure_attached(pins / point.pin, program, hook, point.ifindex, flags=BEFORE_ALL).close()
    except KernelError as error:
        if error.errno not in (*NO_TCX, errno.ENODEV):
            raise
        return error.errno == errno.ENODEV
    return True
