"""Attaches the egress gateway's programs (bpf/egress.c) while the node is a gateway.

They run before Cilia's main ingress programs. All calls block and must run in the worker thread
that configures network devices.
"""

import errno
import logging
from collections.abc import Collection, Mapping
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.kernel.datapath.descriptor import Descriptor
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.links import BEFORE_ALL, AttachType, ensure_attached
from cilia.kernel.datapath.migration import Migration, recover
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadedObject, load, read_map_names
from cilia.kernel.datapath.programs import Program
from cilia.runtime.netlink.tc import EGRESS_HANDLE, HANDLE, Side, TrafficControl
from services.agent.base.config import Config
from services.agent.base.datapath.loader.attachments import (
    EGRESS_LINK,
    FROM_OVERLAY,
    FROM_UPLINK,
    AttachPoint,
    drop_link,
    read_link,
)
from services.agent.base.datapath.loader.datapath import EGRESS_OBJECT, auxiliary_options
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.netlink.queries import device_name

log = logging.getLogger(__name__)

EGRESS_OVERLAY, EGRESS_UPLINK = "egress_overlay", "egress_uplink"
PORTS_MAP, CLIENTS_MAP = "cilia_egress_ports", "cilia_egress_clients"
_MAIN_PROGRAMS: Final = {EGRESS_OVERLAY: FROM_OVERLAY, EGRESS_UPLINK: FROM_UPLINK}


def gateway_uplinks(devices: NodeDevices) -> list[int]:
    """Return the devices on which a gateway translates replies. Cilia's WireGuard carries none."""
    return [each for each in devices.hooked if each not in devices.wireguard]


class EgressHooks:
    """The gateway's programs and their attachments.

    Attributes:
        objects: None while the programs are not loaded.
        error: Why some attachment is missing.
    """

    def __init__(self, pins: Path) -> None:
        self.is_wanted = (pins / PORTS_MAP).exists()
        self.objects: LoadedObject | None = None
        self.error = ""
        self._pins = pins
        self._shared_maps: Collection[str] = ()
        self._attached: Collection[AttachPoint] = ()

    @property
    def loaded_maps(self) -> Mapping[str, Descriptor]:
        """Maps of the object, if it is loaded."""
        return self.objects.maps if self.objects else {}

    def adopt(self, config: Config, main: LoadedObject) -> None:
        """Keep the previous agent's gateway, or remove it if the feature has been turned off."""
        self._shared_maps = main.maps.keys()
        has_remains = self.is_wanted or any(self._pins.glob(f"{EGRESS_LINK}*"))
        if has_remains and not (self.is_wanted and config.egress_gateway):
            self.detach()

    def repair(self, config: Config, devices: NodeDevices, *, has_links: bool) -> list[str]:
        """Attach the programs wherever they are missing, and describe the external changes.

        Args:
            has_links: The main programs are attached with TCX.
        """
        try:
            if self.objects is None:
                self.objects = self._install(config, devices, has_links=has_links)
            faults = self._attach(self.objects, devices, has_links=has_links)
        except (DatapathError, OSError) as failure:
            text = f"failed to attach the egress gateway, will retry: {failure}"
            previous, self.error = self.error, text.partition("\n")[0]
            if self.error != previous:
                log.error("%s", text)
            return []
        self.error = ""
        return faults

    def detach(self) -> None:
        """Detach the programs, and free their own maps."""
        with TrafficControl() as control:
            drop_egress_hooks(self._pins, control)
        for name in set(read_map_names(OBJECTS_DIR / EGRESS_OBJECT)).difference(self._shared_maps):
            (self._pins / name).unlink(missing_ok=True)
        self.close()
        self.is_wanted, self.error = False, ""

    def close(self) -> None:
        """Close the programs. They stay attached until the next repair replaces them."""
        objects, self.objects, self._attached = self.objects, None, ()
        if objects:
            objects.close()

    def _install(self, config: Config, devices: NodeDevices, *, has_links: bool) -> LoadedObject:
        """Load and attach the programs, and migrate the maps whose size or layout has changed."""
        recover(self._pins)
        options = auxiliary_options(config, devices, EGRESS_OBJECT)
        mappings = max(options.max_entries[maps.NAT.name] // 2, 1)  # each may take one entry there
        sizes = {**options.max_entries, PORTS_MAP: mappings, CLIENTS_MAP: mappings}
        objects = load(OBJECTS_DIR / EGRESS_OBJECT, replace(options, max_entries=sizes, migrate=True))
        try:
            with closing(Migration(objects, self._pins)) as migration:
                migration.copy()
                migration.commit()
                self._attach(objects, devices, has_links=has_links)
                migration.finish({pin.name for pin in self._pins.iterdir()})
        except BaseException:
            objects.close()
            raise
        return objects

    def _attach(self, objects: LoadedObject, devices: NodeDevices, *, has_links: bool) -> list[str]:
        points = [AttachPoint(EGRESS_UPLINK, Side.INGRESS, each) for each in gateway_uplinks(devices)]
        points.append(AttachPoint(EGRESS_OVERLAY, Side.INGRESS, devices.vxlan))
        faults = []
        with TrafficControl() as control:
            for point in points:
                program = objects.program(point.program)
                try:
                    is_new = self._ensure_link(point, program) if has_links else _ensure_filter(control, point, program)
                except (DatapathError, OSError) as error:
                    if getattr(error, "errno", 0) != errno.ENODEV:
                        raise
                    continue
                if is_new and point in self._attached:
                    faults.append(f"{point.program} on {device_name(point.ifindex)} was missing or out of order")
            if points != self._attached:
                drop_egress_hooks(self._pins, control, points)
        self._attached = points
        return faults

    def _ensure_link(self, point: AttachPoint, program: Program) -> bool:
        own = read_link(self._pins, point)
        main = read_link(self._pins, replace(point, program=_MAIN_PROGRAMS[point.program]))
        if own and main and main.id > own.id:  # the newer link was attached before all others
            drop_link(self._pins / point.pin)
        elif own and own.program_id == program.id:
            return False
        ensure_attached(self._pins / point.pin, program, AttachType.TCX_INGRESS, point.ifindex, BEFORE_ALL).close()
        return True


def _ensure_filter(control: TrafficControl, point: AttachPoint, program: Program) -> bool:
    filters = [
        each for each in control.list_filters(point.ifindex, point.side) if each.handle in (HANDLE, EGRESS_HANDLE)
    ]
    if filters and filters[0].program_id == program.id:
        return False
    if filters and filters[0].is_cilia:  # the newest filter of a priority runs first
        control.delete_filter(point.ifindex, point.side, EGRESS_HANDLE)
    control.ensure_clsact(point.ifindex)
    control.replace_filter(point.ifindex, point.side, program.fileno(), point.program, EGRESS_HANDLE)
    return True


def drop_egress_hooks(pins: Path, control: TrafficControl, wanted: Collection[AttachPoint] = ()) -> None:
    """Remove the gateway's links and filters from the devices, except the wanted ones."""
    for pin in set(pins.glob(f"{EGRESS_LINK}*")).difference(pins / point.pin for point in wanted):
        drop_link(pin)
    kept = {point.ifindex for point in wanted}
    for ifindex, blocks in control.bound_blocks().items():
        if ifindex not in kept and not any(blocks):
            control.delete_filter(ifindex, Side.INGRESS, EGRESS_HANDLE)
