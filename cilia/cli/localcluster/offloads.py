"""Turns offloads of network devices on or off in the current namespace, like ``ethtool -K``."""

import socket
import struct
from array import array
from enum import IntEnum
from fcntl import ioctl
from typing import Final

SIOCETHTOOL: Final = 0x8946


class Offload(IntEnum):
    """Offloads, by the commands of linux/ethtool.h that set them."""

    TX_CHECKSUM = 0x17
    GRO = 0x2C


def set_offload(device: str, offload: Offload, *, is_on: bool) -> None:
    """Turn an offload of a device on or off."""
    value = array("I", (offload, is_on))
    with socket.socket() as control:
        ioctl(control, SIOCETHTOOL, struct.pack("16sP16x", device.encode(), value.buffer_info()[0]))


def configure_xdp_peer(device: str) -> None:
    """Configure a veth whose peer runs XDP.

    GRO lets the veth receive the frames that XDP transmits. Checksum offload is turned off, so that
    XDP sees complete checksums.
    """
    set_offload(device, Offload.GRO, is_on=True)
    set_offload(device, Offload.TX_CHECKSUM, is_on=False)
