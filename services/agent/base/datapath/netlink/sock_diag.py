"""Lists and destroys the connected sockets of a network namespace (linux/inet_diag.h)."""

import errno
import os
import struct
import sys
from collections.abc import Collection, Container, Iterable, Iterator
from itertools import product
from socket import AF_INET, AF_INET6, IPPROTO_TCP, IPPROTO_UDP
from typing import Final, NamedTuple

from cilia.runtime.netlink.rtnetlink import Request, RtNetlink, attribute, attributes

NETLINK_SOCK_DIAG: Final = 4
SOCK_DIAG_BY_FAMILY, SOCK_DESTROY = 20, 21
NESTED: Final = 0x8000
REQ_BYTECODE, REQ_STORAGES, REQ_MAP_FD = 1, 2 | NESTED, 1
STORAGES, STORAGE, STORAGE_VALUE = 20 | NESTED, 1 | NESTED, 3
BC_JMP, BC_D_COND = 1, 8
ESTABLISHED, CLOSED, LISTENING = 1, 7, 10
"""States of sockets. A UDP socket that is not connected is CLOSED."""
OPEN_STATES: Final = sum(1 << state for state in (1, 2, 4, 5, 8, 9, 11))
"""States ESTABLISHED, SYN_SENT, FIN_WAIT1 and 2, CLOSE_WAIT, LAST_ACK and CLOSING."""
REQUEST: Final = struct.Struct("=BB2xI48s")
RESPONSE: Final = struct.Struct("=4x48s20x")
INODE: Final = struct.Struct("=68xI")
PEER: Final = struct.Struct("=24x16s")
ENDS: Final = struct.Struct("!4xHH16s16s")
INFO: Final = 2
INFO_REQUEST: Final = struct.Struct("=BBBxI48s")
DATA_SEGMENTS_IN: Final = slice(152, 156)
"""Place of tcpi_data_segs_in within ``struct tcp_info``."""
COOKIE: Final = struct.Struct("=40xII")
OPERATION: Final = struct.Struct("=BBH")
HOST_CONDITION: Final = struct.Struct("=BB2xi")
IPV4_MAPPED: Final = bytes(10) + b"\xff\xff"
MAX_FILTERED: Final = 256
"""Maximum number of peers in a kernel-side filter. With more peers, all sockets are listed."""

Peer = tuple[bytes, int]
"""A 16-byte address (IPv4-mapped for IPv4) and a port."""


class ConnectedSocket(NamedTuple):
    """A connected socket."""

    cookie: int
    stored: bytes
    """The socket's value in a BPF socket storage map; empty if it has none or is a UDP socket."""
    name: bytes
    """A request that identifies exactly this socket, even if its tuple is reused."""


class SockDiag(RtNetlink):
    """Access to the sockets of the network namespace in which it was opened."""

    def __init__(self) -> None:
        super().__init__(NETLINK_SOCK_DIAG)

    def connected(self, protocol: int, storage: int, peers: Collection[Peer]) -> Iterator[ConnectedSocket]:
        """Yield connected sockets of both families.

        Args:
            storage: Descriptor of a map of socket storage.
            peers: Sockets that are connected to none of these may be left out.
        """
        options = attribute(REQ_STORAGES, attribute(REQ_MAP_FD, struct.pack("=I", storage)))
        if 0 < len(peers) <= MAX_FILTERED:
            options += attribute(REQ_BYTECODE, _build_peer_filter(peers))
        for family in (AF_INET, AF_INET6):
            for response in self.dump(SOCK_DIAG_BY_FAMILY, REQUEST.pack(family, protocol, OPEN_STATES, b"") + options):
                (socket_id,) = RESPONSE.unpack_from(response)
                low, high = COOKIE.unpack(socket_id)
                stored = response[RESPONSE.size :]
                for kind in (STORAGES, STORAGE, STORAGE_VALUE):
                    stored = attributes(stored).get(kind, b"")
                yield ConnectedSocket(high << 32 | low, stored, REQUEST.pack(family, protocol, OPEN_STATES, socket_id))

    def with_inodes(self, inodes: Container[int]) -> Iterator[ConnectedSocket]:
        """Yield the connected TCP sockets that have one of some inode numbers."""
        for family in (AF_INET, AF_INET6):
            for response in self.dump(SOCK_DIAG_BY_FAMILY, REQUEST.pack(family, IPPROTO_TCP, OPEN_STATES, b"")):
                if INODE.unpack_from(response)[0] in inodes:
                    (socket_id,) = RESPONSE.unpack_from(response)
                    low, high = COOKIE.unpack(socket_id)
                    name = REQUEST.pack(family, IPPROTO_TCP, OPEN_STATES, socket_id)
                    yield ConnectedSocket(high << 32 | low, b"", name)

    def peers(self) -> Iterator[bytes]:
        """Yield the 16-byte peer addresses of all connected TCP and UDP sockets."""
        for family, protocol in product((AF_INET, AF_INET6), (IPPROTO_TCP, IPPROTO_UDP)):
            for response in self.dump(SOCK_DIAG_BY_FAMILY, REQUEST.pack(family, protocol, OPEN_STATES, b"")):
                (address,) = PEER.unpack_from(response)
                yield address if family == AF_INET6 else IPV4_MAPPED + address[:4]

    def ends(self, protocol: int, state: int, port: int = 0) -> Iterator[tuple[Peer, Peer, int]]:
        """Yield the sockets in a state, at a local port or at any.

        Each has its local end, its remote end, and the number of TCP data segments received.
        """
        for family in (AF_INET, AF_INET6):
            request = INFO_REQUEST.pack(family, protocol, 1 << INFO - 1, 1 << state, port.to_bytes(2))
            for response in self.dump(SOCK_DIAG_BY_FAMILY, request):
                local_port, remote_port, *addresses = ENDS.unpack_from(response)
                local, remote = (each if family == AF_INET6 else IPV4_MAPPED + each[:4] for each in addresses)
                segments = attributes(response[RESPONSE.size :]).get(INFO, b"")[DATA_SEGMENTS_IN]
                yield (local, local_port), (remote, remote_port), int.from_bytes(segments, sys.byteorder)

    def destroy(self, sockets: Iterable[ConnectedSocket]) -> int:
        """Abort sockets with ECONNABORTED, and return how many still existed.

        Raises:
            OSError: EOPNOTSUPP if the kernel lacks CONFIG_INET_DIAG_DESTROY.
        """
        errors = self.call_many([Request(SOCK_DESTROY, 0, each.name) for each in sockets])
        for error in {*errors} - {0, errno.ENOENT, errno.ESTALE}:
            raise OSError(error, os.strerror(error))
        return errors.count(0)


def socket_peers() -> set[bytes]:
    """Return the addresses that the sockets of this thread's network namespace are connected to."""
    with SockDiag() as sockets:
        return set(sockets.peers())


def _build_peer_filter(peers: Iterable[Peer]) -> bytes:
    """Return a filter, built from its end: a jump to the end accepts, one beyond it rejects."""
    code = b""
    for mapped, port in peers:
        address = mapped.removeprefix(IPV4_MAPPED)
        condition = HOST_CONDITION.pack(AF_INET6 if address == mapped else AF_INET, 8 * len(address), port) + address
        size = OPERATION.size + len(condition)
        accept = OPERATION.pack(BC_JMP, OPERATION.size, OPERATION.size + len(code)) if code else b""
        code = OPERATION.pack(BC_D_COND, size, size + OPERATION.size) + condition + accept + code
    return code
