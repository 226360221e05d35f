"""Attaches the XDP program (bpf/xdp.c) to the uplinks whose drivers run it without packet loss.

The tc programs stay on every uplink and do the same work, so XDP can be attached and detached under
traffic.
"""

import errno
from typing import Final

from cilia.contracts.agent import LoopName
from cilia.kernel.datapath.errors import DatapathError, KernelError
from cilia.kernel.datapath.links import AttachType, ensure_attached
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.datapath.loader.attachments import LINK, XDP_LINKS, drop_links
from services.agent.base.datapath.loader.auxiliary import AuxiliaryBpfObject
from services.agent.base.datapath.loader.datapath import load_auxiliary
from services.agent.base.datapath.netlink.drivers import Driver, read_drivers, transmits_xdp

PROGRAM: Final = "balance_xdp"
XDP_FLAGS_DRV_MODE: Final = 1 << 2
ATTACH_ERRORS: Final = {
    errno.EOPNOTSUPP: "its driver does not support XDP in the current configuration",
    errno.ERANGE: "its MTU is too large for XDP",
    errno.EINVAL: "its driver rejected XDP, usually because of its MTU or queue count",
    errno.EBUSY: "it has another XDP program",
    errno.EEXIST: "it has another XDP program",
}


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
