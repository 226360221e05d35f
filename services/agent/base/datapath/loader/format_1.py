"""Supports upgrades from old Cilia releases, whose pinned BPF maps have format version 1.

Those releases lacked some of today's maps. This module fills the missing maps, because the new BPF
programs need their contents immediately.
"""

from ipaddress import ip_address
from pathlib import Path

from cilia.abi import maps
from cilia.abi.enums import HostAddressKind
from cilia.abi.structs import HostAddressKey
from cilia.kernel.datapath.format_1 import OLD_MAP_NAMES
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.base.datapath.netlink.addresses import read_addresses


def seed_host_addresses(objects: LoadedObject, pins: Path) -> None:
    """Fill cilia_host_addresses before the programs replace those of format version 1.

    Without it, the host's packets to pods on other nodes are dropped until the agent has started
    the reconciler of that map. The reconciler then corrects these entries.
    """
    if not any((pins / name).exists() for name in OLD_MAP_NAMES.values()):
        return
    with RtNetlink() as netlink, objects.map(maps.HOST_ADDRESSES) as table:
        found = {ip_address(each.address) for each in read_addresses(netlink) if not each.is_duplicate}
        own = (ip_to_int(str(address)) for address in found if not address.is_loopback)
        table.update_many((HostAddressKey(pack_ip(address)), HostAddressKind.OWN) for address in own)
