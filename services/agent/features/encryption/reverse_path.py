"""Loosens a strict rp_filter while encryption changes the nodes' routes, and restores it later.

Nodes do not switch at the same moment, so routing is asymmetric for a while. The previous values
are stored in files, because the agent may restart.
"""

import logging
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.contracts.encryption import Phase
from cilia.runtime.netlink.requests import add_address
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.datapath.loader.sysctls import loosen_rp_filter, restore_rp_filter, strict_rp_filter

log = logging.getLogger(__name__)

DIRECTORY: Final = "rp_filter"
"""In the state directory. It has one file per loosened device."""
TUNNEL_ADDRESS: Final = "127.193.26.3"


def is_asymmetric(phase: Phase, *, is_native: bool) -> bool:
    """Return True if a node in an adjacent phase may route differently."""
    return phase is Phase.NODES_SENDING or (is_native and phase in (Phase.PEERS, Phase.HANDSHAKES, Phase.SENDING))


def assign_tunnel_address(vxlan: int) -> None:
    """Give the VXLAN device an unused address. Without one, even a loose filter is strict.

    The address stays, because a device loses its routes with its last address.
    """
    with RtNetlink() as netlink, suppress(FileExistsError):
        netlink.call(*add_address(vxlan, TUNNEL_ADDRESS))


def loosen_filters(state_directory: Path, devices: Iterable[str]) -> None:
    """Make the strict filters of these devices loose."""
    for device in devices:
        if value := strict_rp_filter(device):
            (state_directory / DIRECTORY).mkdir(exist_ok=True)
            (state_directory / DIRECTORY / device).write_text(value)
            loosen_rp_filter(device)
            log.info("set rp_filter of %s to loose until all nodes have switched their routes for encryption", device)


def restore_filters(state_directory: Path) -> None:
    """Undo :func:`loosen_filters`. A damaged file makes its device strict."""
    if (directory := state_directory / DIRECTORY).is_dir():
        for file in directory.iterdir():
            restore_rp_filter(file.name, "0" if file.read_bytes() == b"0" else "1")
            file.unlink()
        directory.rmdir()
