"""Enlarges the receive buffers of wireguard-go.

Versions from before March 2023, such as Debian's, keep the kernel's default of about 200 KB. That
holds a hundred datagrams, so the daemon drops packets whenever it has to wait for a CPU.
"""

import os
import socket
from pathlib import Path
from typing import Final

from cilia.kernel.datapath.system_calls import copy_socket

SO_RCVBUFFORCE: Final = 33
BUFFER_BYTES: Final = 7 << 20
"""The size that later versions set themselves."""


def enlarge_udp_buffers(pid: int) -> None:
    """Enlarge the receive buffer of each UDP socket of a process.

    Raises:
        OSError: The process has ended, or the caller may not copy its descriptors.
    """
    pidfd = os.pidfd_open(pid)
    try:
        for entry in Path(f"/proc/{pid}/fd").iterdir():
            if (opened := copy_socket(pidfd, int(entry.name))) is None:
                continue
            with opened:
                if opened.proto == socket.IPPROTO_UDP:
                    opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    finally:
        os.close(pidfd)
