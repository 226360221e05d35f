"""Offloads of the devices in the calling thread's network namespace, set as ``ethtool -K`` does."""

import socket
import struct
from array import array
from enum import IntEnum
from fcntl import ioctl
from typing import Final

SIOCETHTOOL: Final = 0x8946


class Offload(IntEnum):
    """Offloads, by the commands of linux/ethtool.h that set them; the one before each reads."""

    TX_CHECKSUM = 0x17
    GRO = 0x2C


def has_offload(device: str, offload: Offload) -> bool:
    """Tell whether an offload of a device is on; raises OSError."""
    return bool(_ask(device, offload - 1, 0))


def set_offload(device: str, offload: Offload, *, is_on: bool) -> None:
    """Switch an offload of a device; raises OSError."""
    _ask(device, offload, is_on)


def _ask(device: str, command: int, value: int) -> int:
    words = array("I", (command, value))
    with socket.socket() as control:
        ioctl(control, SIOCETHTOOL, struct.pack("16sP16x", device.encode(), words.buffer_info()[0]))
    return words[1]
