"""Installs the BPF programs at startup, and repairs attachments that another process changed.

Pod devices get their programs from shared tc filter blocks, and a device that is unbound from them
enforces no policy. A third-party filter that runs first could pass packets that Cilia would drop.
Missing attachments are therefore restored, and other filters in Cilia's blocks are removed.
Unpinned maps are pinned again, because newly loaded programs would otherwise get empty maps. Calls
wait for the kernel's RTNL lock, and for an RCU grace period when they create a link, so they must
run in the worker thread that configures network devices.
"""

import errno
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import DeviceRole
from cilia.abi.structs import Device
from cilia.contracts.agent import LoopName
from cilia.kernel.datapath.descriptor import Descriptor
from cilia.kernel.datapath.errors import DatapathError, KernelError
from cilia.kernel.datapath.links import AttachType, ensure_attached
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.netlink.tc import HANDLE, Filter, TcBlocks, TrafficControl
from services.agent.base.config import Config
from services.agent.base.datapath.loader.attachments import (
    FROM_POD,
    LINK,
    TO_POD,
    XDP_LINKS,
    AttachPoint,
    attach_all,
    attach_points,
    attached_program,
    drop_links,
    drop_pod_links,
    pin_dns_inspector,
)
from services.agent.base.datapath.loader.auxiliary import AuxiliaryBpfObject
from services.agent.base.datapath.loader.datapath import install_datapath, load_auxiliary, load_datapath, needs_reload
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.egress_hooks import EgressHooks
from services.agent.base.datapath.loader.host_hooks import HostHooks
from services.agent.base.datapath.loader.socket_hooks import SocketHooks
from services.agent.base.datapath.netlink.drivers import Driver, read_drivers, transmits_xdp
from services.agent.base.datapath.netlink.queries import has_device

PROGRAM: Final = "balance_xdp"
XDP_FLAGS_DRV_MODE: Final = 1 << 2
ATTACH_ERRORS: Final = {
    errno.EOPNOTSUPP: "its driver does not support XDP in the current configuration",
    errno.ERANGE: "its MTU is too large for XDP",
    errno.EINVAL: "its driver rejected XDP, usually because of its MTU or queue count",
    errno.EBUSY: "it has another XDP program",
    errno.EEXIST: "it has another XDP program",
}


class Programs:
    """The programs of this node and where each is attached."""

    def __init__(self, config: Config, devices: NodeDevices, blocks: TcBlocks) -> None:
        self._config = config
        self._devices = devices
        self._blocks = blocks
        self._pins = Path(config.pin_directory)
        self._points = attach_points(devices)
        self._attached: LoadedObject | None = None
        """The current programs, kept for devices that appear later."""
        self._reloaded: LoadedObject | None = None
        self._ids: dict[str, int] = {}
        """Program -> its id in the kernel."""
        self._maps: Mapping[str, Descriptor] = {}
        self._has_links = False
        """The kernel has TCX, so programs are held by pinned links."""
        self._sockets, self._xdp = SocketHooks(config, devices), XdpHooks(config, devices)
        self.companions: Sequence[AuxiliaryBpfObject] = (self._sockets, self._xdp)
        self.host_hooks = HostHooks(self._pins, blocks)
        self.egress_hooks = EgressHooks(self._pins)

    def install(self) -> LoadedObject:
        """Load the programs with the pinned maps, and attach them in place of the previous ones.

        Raises:
            DatapathError, OSError: The kernel refuses, or a pinned map can't be migrated.
        """
        drop_pod_links(self._pins)
        objects = install_datapath(self._config, self._devices, self._switch_programs)
        self._maps = objects.maps
        self.host_hooks.adopt(self._config, objects)
        self.egress_hooks.adopt(self._config, objects)
        self.repair_host_hooks()
        self._repair_egress_hooks()
        for companion in self.companions:
            companion.install(self._config)
        return objects

    def attach_socket_hooks(self) -> None:
        """Enable socket-level load balancing. Called when the first Service exists."""
        self._pin_maps()
        self._sockets.enable()

    def set_host_hooks(self, *, is_wanted: bool) -> None:
        """Attach or detach the host firewall. A failure to attach is in ``host_hooks.error``."""
        if is_wanted:
            self.host_hooks.is_wanted = True
            self.repair_host_hooks()
        elif self.host_hooks.is_wanted:
            self.host_hooks.detach()

    def repair_host_hooks(self) -> list[str]:
        """Attach the host firewall wherever it is missing, and describe the external changes."""
        if not self.host_hooks.is_wanted:
            return []
        self._pin_maps()
        return self.host_hooks.repair(self._config, self._devices, has_links=self._has_links)

    def set_egress_hooks(self, *, is_wanted: bool) -> None:
        """Attach or detach the egress gateway. A failure to attach is in ``egress_hooks.error``."""
        if is_wanted:
            self.egress_hooks.is_wanted = True
            self._repair_egress_hooks()
        elif self.egress_hooks.is_wanted:
            self.egress_hooks.detach()

    def _repair_egress_hooks(self) -> list[str]:
        if not self.egress_hooks.is_wanted:
            return []
        self._pin_maps()
        return self.egress_hooks.repair(self._config, self._devices, has_links=self._has_links)

    def reconfigure(self, config: Config) -> None:
        """Reload the programs with new settings, keeping the maps.

        Raises:
            DatapathError, OSError: The kernel refuses. The current programs stay attached.
        """
        self._reload(config)
        self._xdp.install(config)
        self._config = config
        self.repair_host_hooks()
        self._repair_egress_hooks()

    def set_devices(self, devices: NodeDevices) -> None:
        """Attach to the host's current devices, and detach from the others.

        Raises:
            DatapathError, OSError: The kernel refuses. Calling again completes the change.
        """
        before = self._devices, self._points
        self._devices, self._points = devices, attach_points(devices)
        reloads = needs_reload(before[0], devices)
        try:
            if reloads or self._attached is None:
                self._reload(self._config)
            else:
                self._attach(self._attached)
        except BaseException:
            self._devices, self._points = before
            raise
        self.repair_host_hooks()
        self._repair_egress_hooks()
        self._xdp.set_devices(devices, reloads=reloads)

    def close(self) -> None:
        """Close the programs that were loaded after the start; they stay attached."""
        self.host_hooks.close()
        self.egress_hooks.close()
        if self._reloaded is not None:
            self._reloaded.close()

    def repair(self, pods: Mapping[int, str]) -> list[str]:
        """Check and repair every attach point, and describe the differences.

        Args:
            pods: Devices of pods: index -> name.

        Raises:
            DatapathError, OSError: A repair failed.
        """
        with TrafficControl() as control:
            unbound = list(self._bind_tc_blocks(control, pods))
            foreign = list(self._remove_third_party_filters(control))
            filters = {program: control.block_filters(block) for block, program in self._tc_block_programs()}
            missing = [*self._missing_filters(filters), *self._missing_links(control)]
        unpinned = self._pin_maps()
        if missing and self._attached:
            self._attach(self._attached)
        detached = [fault for companion in self.companions for fault in companion.repair()]
        detached += self.repair_host_hooks() + self._repair_egress_hooks()
        return [*unbound, *foreign, *missing, *unpinned, *detached]

    def _switch_programs(self, objects: LoadedObject) -> None:
        if objects.remade:
            self._xdp.detach()  # it would write flows to the old maps; TC does its work meanwhile
        self._attach(objects)

    def _reload(self, config: Config) -> None:
        """Load and attach the programs again, keeping the current maps."""
        self._pin_maps()
        objects = load_datapath(config, self._devices)
        try:
            self._attach(objects)
        except BaseException:
            objects.close()
            raise
        self.close()
        self._reloaded = objects

    def _pin_maps(self) -> list[str]:
        """Restore the missing pins of the current maps, and describe them."""
        maps = {**self._sockets.maps, **self.host_hooks.loaded_maps, **self.egress_hooks.loaded_maps, **self._maps}
        unpinned = [name for name in maps if not (self._pins / name).exists()]
        for name in unpinned:
            self._pins.mkdir(parents=True, exist_ok=True)
            maps[name].pin(self._pins / name)
        return [f"{len(unpinned)} maps were not pinned: {', '.join(unpinned)}"] if unpinned else []

    def _attach(self, objects: LoadedObject) -> None:
        """Attach all programs in place of the previous ones. They outlive the agent."""
        with TrafficControl() as control:
            # to_pod goes first, because it reads a packet mark that the other programs set.
            # from_pod goes last, because it routes only to devices that cilia_devices lists.
            control.replace_block_filter(self._blocks.egress, objects.program(TO_POD).fileno(), TO_POD)
            with updating_devices(objects, self._devices.entries):
                pin_dns_inspector(objects, self._pins)
                attach_all(objects, self._pins, self._points, control)
            control.replace_block_filter(self._blocks.ingress, objects.program(FROM_POD).fileno(), FROM_POD)
        self._attached = objects
        self._has_links = any((self._pins / point.pin).exists() for point in self._points)
        names = {FROM_POD, TO_POD, *(point.program for point in self._points)}
        self._ids = {name: objects.program(name).id for name in names}

    def _tc_block_programs(self) -> tuple[tuple[int, str], ...]:
        return (self._blocks.ingress, FROM_POD), (self._blocks.egress, TO_POD)

    def _bind_tc_blocks(self, control: TrafficControl, pods: Mapping[int, str]) -> Iterator[str]:
        """Rebind pod devices that lost the shared tc blocks. Deleted devices are skipped."""
        bound = control.bound_blocks()
        for ifindex in unbound_devices(pods, bound, self._blocks):
            try:
                if ifindex in bound:
                    control.delete_clsact(ifindex)
                control.bind_to_blocks(ifindex, self._blocks)
            except OSError as error:
                if error.errno != errno.ENODEV:
                    raise
                continue
            wanted = self._blocks.ingress, self._blocks.egress
            yield f"{pods[ifindex]} was bound to the tc blocks {bound.get(ifindex, 'none')}, not {wanted}"

    def _remove_third_party_filters(self, control: TrafficControl) -> Iterator[str]:
        for block, _ in self._tc_block_programs():
            for each in third_party_filters(control.block_filters(block)):
                if each.is_host_firewall and self.host_hooks.is_wanted:
                    continue
                control.delete_block_filter(block, each)
                yield f"tc block {block} had {each}, which Cilia did not install"

    def _missing_filters(self, filters: Mapping[str, Sequence[Filter]]) -> Iterator[str]:
        for block, program in self._tc_block_programs():
            found, wanted = (
                [each.program_id for each in filters[program] if not each.is_host_firewall],
                [self._ids[program]],
            )
            if found != wanted:
                yield f"tc block {block} had the programs {found}, not {wanted} ({program})"

    def _missing_links(self, control: TrafficControl) -> Iterator[str]:
        """Describe the links, or without TCX the filters, that are gone or hold another program."""
        if self._has_links:
            found = {point: attached_program(self._pins, point) for point in self._points}
        else:
            found = {point: control.filter_program(point.ifindex, point.side) for point in self._points}
        present = {point: program for point, program in found.items() if program or has_device(point.ifindex)}
        yield from missing_links(present, self._ids)


def unbound_devices(pods: Iterable[int], bound: Mapping[int, tuple[int, int]], blocks: TcBlocks) -> list[int]:
    """Return the pods' devices whose clsact qdisc is missing, or not on the shared blocks."""
    return [ifindex for ifindex in pods if bound.get(ifindex) != (blocks.ingress, blocks.egress)]


def third_party_filters(filters: Iterable[Filter]) -> list[Filter]:
    """Return the third-party filters among those of a Cilia tc block."""
    return [each for each in filters if each.handle != HANDLE or not each.is_cilia]


def missing_links(found: Mapping[AttachPoint, int], wanted: Mapping[str, int]) -> Iterator[str]:
    """Describe the attach points whose program isn't the wanted one.

    Args:
        found: Attach point -> id of the program there; 0: none.
        wanted: Program -> its id.
    """
    for point, program in found.items():
        if program != wanted[point.program]:
            name, expected = point.program, wanted[point.program]
            yield f"{name} on device {point.ifindex} was program {program}, not {expected}"


@contextmanager
def updating_devices(objects: LoadedObject, devices: Mapping[int, Device]) -> Iterator[None]:
    """Write ``devices`` around a block that attaches their programs.

    It is updated in two steps, before and after the programs are attached. See bpf/maps/device.h.

    A device's programs must know its link type from their first packet on. Pods' packets must not
    be routed to the device before its programs are there, so it gets its role only afterwards.
    """
    with objects.map(maps.DEVICES) as table:
        found = {index: each for index, each in table.items() if each.role != DeviceRole.ROUTER}  # those are pods'
        table.update_many(
            (index, device._replace(role=DeviceRole.UNKNOWN))
            for index, device in devices.items()
            if index not in found or found[index].is_l3 != device.is_l3
        )
        yield
        table.delete_many(found.keys() - devices.keys())
        table.update_many(each for each in devices.items() if found.get(each[0]) != each[1])


# Attaches the XDP program (bpf/xdp.c) to the uplinks whose drivers run it without packet loss.
#
# The tc programs stay on every uplink and do the same work, so XDP can be attached and detached
# under traffic.


class XdpHooks(AuxiliaryBpfObject):
    """The program in the drivers of the uplinks."""

    NAME = LoopName.XDP
    DIRECTORY = XDP_LINKS
    LOSS = "load balancing uses TC instead of XDP"

    @property
    def is_wanted(self) -> bool:
        """Whether the setting ``balancer.xdp`` is on."""
        return self._config.balancer.xdp

    def _load(self) -> LoadedObject:
        try:
            return load_auxiliary(self._config, self._devices, "xdp.o")
        except DatapathError:
            self.detach()  # a previous agent's program may have other settings than the tc programs
            raise

    def _attach(self, objects: LoadedObject) -> str:
        drivers = read_drivers()
        obstacles = {
            uplink: self._lacks_ethernet(uplink) or why_xdp_unsafe(uplink, drivers) or self._attach_at(uplink, objects)
            for uplink in self._devices.uplinks
            if uplink in drivers
        }
        drop_links(self._pins, (_pin_of(uplink) for uplink, obstacle in obstacles.items() if not obstacle))
        return "; ".join(f"{drivers[uplink].device}: {obstacle}" for uplink, obstacle in obstacles.items() if obstacle)

    def _lacks_ethernet(self, uplink: int) -> str:
        device = self._devices.entries.get(uplink)
        return "it has no Ethernet header" if device and device.is_l3 else ""

    def _attach_at(self, uplink: int, objects: LoadedObject) -> str:
        pin = self._pins / _pin_of(uplink)
        try:
            ensure_attached(pin, objects.program(PROGRAM), AttachType.XDP, uplink, XDP_FLAGS_DRV_MODE).close()
        except KernelError as error:
            return ATTACH_ERRORS.get(error.errno, str(error))
        return ""


def why_xdp_unsafe(uplink: int, drivers: dict[int, Driver]) -> str:
    """Return why a device would lose packets with XDP attached, or an empty string."""
    for each in drivers.values():
        if each.kind == "vlan" and each.lower == uplink:
            return f"it carries {each.device}, whose VLAN tags its driver may hide from XDP"
    if drivers[uplink].kind == "veth" and not transmits_xdp(uplink):
        return "its veth peer needs GRO or an XDP program to receive XDP_TX frames (detected from Linux 6.3 on)"
    return ""


def _pin_of(uplink: int) -> str:
    return f"{LINK}{PROGRAM}_{uplink}"
