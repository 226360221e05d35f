"""Attaches the host firewall's programs (bpf/host.c) while the node has a host policy.

The ingress program runs directly behind Cilia's main program, and the egress program before it.
The links are pinned beside the main ones, so a release without a host firewall detaches them. All
calls block and must run in the worker thread that configures network devices.
"""

import errno
import logging
import os
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.codec import U32, MapLayout
from cilia.abi.kinds import MapKind
from cilia.kernel.datapath.descriptor import Descriptor
from cilia.kernel.datapath.errors import DatapathError, KernelError, MapMismatch
from cilia.kernel.datapath.links import BEFORE_ALL, AttachType, Link
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadedObject, read_map_names
from cilia.kernel.datapath.programs import Program
from cilia.runtime.netlink.rtnetlink import RtNetlink
from cilia.runtime.netlink.tc import TCM_IFINDEX_MAGIC_BLOCK, Filter, Side, TcBlocks, TrafficControl
from services.agent.base.config import Config
from services.agent.base.datapath.loader.attachments import (
    HOST_LINK,
    LINK,
    AttachPoint,
    attach_points,
    drop_link,
    read_link,
)
from services.agent.base.datapath.loader.datapath import HOST_OBJECT, load_auxiliary
from services.agent.base.datapath.loader.devices import NET, NodeDevices
from services.agent.base.datapath.loader.uplinks import POD_DEVICE, carries_traffic
from services.agent.base.datapath.netlink import queries

log = logging.getLogger(__name__)

HOST_INGRESS, HOST_EGRESS, HOST_PORT = "host_ingress", "host_egress", "host_port"
HOST_VERDICT: Final = "host_verdict"
OFF_FILE: Final = "host-firewall.off"
"""While this file is in the state directory, the node enforces no host policy."""
_BLOCK: Final = TCM_IFINDEX_MAGIC_BLOCK
HOST_LOOKUP: Final = "host_lookup"
LOOKUP_PIN: Final = f"{LINK}{HOST_LOOKUP}"
_DEVICES: Final = MapLayout("cilia_host_devices", MapKind.HASH, U32, U32, 4096, 0x1)


def host_points(links: Mapping[int, queries.Link]) -> list[AttachPoint]:
    """Return the attach points on the devices that are not bound to the pods' tc blocks.

    The ports of a bridge or bond also carry other hosts' traffic, so their master is filtered.
    """
    points = []
    for index, link in links.items():
        if link.name == NET or POD_DEVICE.fullmatch(link.name) or not carries_traffic(link):
            continue
        if link.master in links and links[link.master].kind != "vrf":
            points.append(AttachPoint(HOST_PORT, Side.INGRESS, index))
        else:
            points += AttachPoint(HOST_EGRESS, Side.EGRESS, index), AttachPoint(HOST_INGRESS, Side.INGRESS, index)
    return points


class HostHooks:
    """The host firewall's programs and their attachments.

    Attributes:
        objects: None while the programs are not loaded.
        error: Why some attachment is missing.
    """

    def __init__(self, pins: Path, blocks: TcBlocks) -> None:
        self.is_wanted = False
        self.objects: LoadedObject | None = None
        self.error = ""
        self._shared_maps: Collection[str] = ()
        """Names of the maps that belong to the main programs."""
        self._pins, self._blocks = pins, blocks
        self._attached: set[AttachPoint] = set()

    @property
    def loaded_maps(self) -> Mapping[str, Descriptor]:
        """Maps of the object, if it is loaded."""
        return self.objects.maps if self.objects else {}

    def adopt(self, config: Config, main: LoadedObject) -> None:
        """Keep the previous agent's firewall, or remove it if it has been turned off since."""
        self._shared_maps = main.maps.keys()
        with main.map(maps.HOST_STATE) as state:
            was_on = state.lookup(0) is not None
            self.is_wanted = was_on and config.host_firewall
            if not self.is_wanted and (was_on or config.host_firewall or any(self._pins.glob(f"{HOST_LINK}*"))):
                state.delete(0)
                self.detach()

    def repair(self, config: Config, devices: NodeDevices, *, has_links: bool) -> list[str]:
        """Attach the programs wherever they are missing, and describe the external changes.

        Args:
            has_links: The main programs are attached with TCX.
        """
        before, faults, errors = self._attached, [], []
        try:
            self.objects = self.objects or self._load(config, devices)
            with RtNetlink() as netlink:
                links = queries.read_links(netlink)
            points = host_points(links)
            filtered = {point.ifindex for point in points if point.program == HOST_INGRESS}
            filtered.update(index for index, link in links.items() if not carries_traffic(link))  # such as a VRF
            for point, error in self._attach_all(self.objects, points, devices, has_links=has_links):
                place = "the pods' tc block" if point.ifindex == _BLOCK else queries.device_name(point.ifindex)
                if error:
                    errors.append(f"{place}: {error}")
                    filtered.discard(point.ifindex)
                elif point in before:
                    faults.append(f"{point.program} on {place} was missing or out of order")
            if ensure_lookup(self.objects, self._pins, filtered) and before:
                faults.append(f"{HOST_LOOKUP} was missing")
        except (DatapathError, OSError) as failure:
            errors.append(str(failure))
        text = f"failed to attach the host firewall, will retry: {errors[0]}" if errors else ""
        previous, self.error = self.error, text.partition("\n")[0]
        if self.error not in ("", previous):
            log.error("%s", text)
        return faults

    def open_verdict_program(self) -> Program:
        """Return host_verdict, which the caller must close; raises OSError if it is not loaded."""
        if self.objects is None:
            raise OSError(self.error)
        return Program(os.dup(self.objects.program(HOST_VERDICT).fileno()), HOST_VERDICT)

    def detach(self) -> None:
        """Detach the programs, and free their own maps."""
        with TrafficControl() as control:
            drop_host_hooks(self._pins, control)
            for block, side in zip(self._blocks, Side, strict=True):
                control.delete_host_filter(_BLOCK, block, side)
        self._unpin_own_maps()
        self.close()
        self.is_wanted, self.error = False, ""

    def close(self) -> None:
        """Close the programs. They stay attached until the next repair replaces them."""
        objects, self.objects, self._attached = self.objects, None, set()
        if objects:
            objects.close()

    def _load(self, config: Config, devices: NodeDevices) -> LoadedObject:
        try:
            return load_auxiliary(config, devices, HOST_OBJECT)
        except MapMismatch:  # open connections get their direction from their sockets again
            self._unpin_own_maps()
            return load_auxiliary(config, devices, HOST_OBJECT)

    def _unpin_own_maps(self) -> None:
        for name in set(read_map_names(OBJECTS_DIR / HOST_OBJECT)).difference(self._shared_maps):
            (self._pins / name).unlink(missing_ok=True)

    def _attach_all(
        self, objects: LoadedObject, points: list[AttachPoint], devices: NodeDevices, *, has_links: bool
    ) -> Iterator[tuple[AttachPoint, str]]:
        """Yield the points that had to be attached, each with its error."""
        points = [
            *points,
            AttachPoint(HOST_EGRESS, Side.EGRESS, _BLOCK),
            AttachPoint(HOST_INGRESS, Side.INGRESS, _BLOCK),
        ]
        main = {(each.ifindex, each.side): each for each in attach_points(devices)}
        with TrafficControl() as control:
            for point in points:
                program = objects.program(point.program)
                try:
                    if has_links and point.ifindex != _BLOCK:
                        has_changed = self._ensure_link(point, program, main.get((point.ifindex, point.side)))
                    else:
                        has_changed = self._ensure_filter(control, point, program)
                except (DatapathError, OSError) as error:
                    if getattr(error, "errno", 0) != errno.ENODEV:
                        yield point, str(error)
                    continue
                if has_changed:
                    yield point, ""
            if set(points) != self._attached:
                drop_host_hooks(self._pins, control, points)
        self._attached = set(points)

    def _ensure_link(self, point: AttachPoint, program: Program, beside: AttachPoint | None) -> bool:
        own, main, pin = read_link(self._pins, point), beside and read_link(self._pins, beside), self._pins / point.pin
        # A link with a higher ID is newer, and was attached before all others.
        if own and not (main and point.side is Side.EGRESS and main.id > own.id):
            if own.program_id != program.id:
                with Link.open_pinned(pin) as link:
                    link.update(program)
            return own.program_id != program.id
        if pin.exists():
            drop_link(pin)
        hook = AttachType.TCX_INGRESS if point.side is Side.INGRESS else AttachType.TCX_EGRESS
        if main and point.side is Side.INGRESS:
            link = Link.attach_after(program, hook, point.ifindex, main.program_id)
        else:
            link = Link.attach(program, hook, point.ifindex, BEFORE_ALL)
        with link:
            link.pin(pin)
        return True

    def _ensure_filter(self, control: TrafficControl, point: AttachPoint, program: Program) -> bool:
        block = self._blocks.ingress if point.side is Side.INGRESS else self._blocks.egress
        parent = block if point.ifindex == _BLOCK else point.side
        filters = control.list_filters(point.ifindex, parent)
        if point.side is Side.EGRESS and _is_behind_main(filters):
            control.delete_host_filter(point.ifindex, parent, point.side)
        elif any(each.is_host_firewall and each.program_id == program.id for each in filters):
            return False
        if point.ifindex != _BLOCK:
            control.ensure_clsact(point.ifindex)
        control.replace_host_filter(point.ifindex, parent, point.side, program.fileno(), point.program)
        return True


def _is_behind_main(filters: Sequence[Filter]) -> bool:
    return [each.is_cilia for each in filters if each.is_cilia or each.is_host_firewall] == [True, False]


def drop_host_hooks(pins: Path, control: TrafficControl, wanted: Collection[AttachPoint] = ()) -> None:
    """Remove the host firewall's links and filters from the devices, except the wanted ones."""
    for pin in set(pins.glob(f"{HOST_LINK}*")).difference(pins / point.pin for point in wanted):
        if not (wanted and pin.name == LOOKUP_PIN):
            drop_link(pin)
    kept = {(point.ifindex, point.side) for point in wanted}
    for ifindex, blocks in control.bound_blocks().items():
        for side in () if any(blocks) else Side:
            if (ifindex, side) not in kept:
                control.delete_host_filter(ifindex, side, side)


# Attaches host_lookup, which checks what the devices' programs miss (bpf/lib/host/delivery.h).


def ensure_lookup(objects: LoadedObject, pins: Path, filtered: Iterable[int]) -> bool:
    """Attach the program to this network namespace. Return True if it was not attached.

    Args:
        filtered: Indexes of the devices whose packets pass host_ingress.
    """
    with objects.map(_DEVICES) as devices:
        wanted, found = dict.fromkeys(filtered, 1), dict(devices.items())
        devices.delete_many(found.keys() - wanted.keys())
        devices.update_many(wanted.items() - found.items())
    pin, program = pins / LOOKUP_PIN, objects.program(HOST_LOOKUP)
    if pin.exists():
        try:
            with Link.open_pinned(pin) as link:
                was_other = link.info().program_id != program.id
                link.update(program)  # only this reveals a detached link
                return was_other
        except KernelError as error:
            if error.errno != errno.ENOLINK:
                raise
        pin.unlink()
    with (
        Descriptor(os.open("/proc/thread-self/ns/net", os.O_RDONLY)) as namespace,
        Link.attach(program, AttachType.SK_LOOKUP, namespace.fileno()) as link,
    ):
        link.pin(pin)
    return True
