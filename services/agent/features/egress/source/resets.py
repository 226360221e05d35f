"""Ends the TCP connections whose gateway is lost, even if their pods only wait for data.

Each pod gets a keepalive probe in the server's name (RFC 9293, 3.8.4). The programs answer the
pod's acknowledgement with a RST. Unlike a RST from the agent, the probe needs no exact sequence
number, and does no harm if the gateway has returned meanwhile.
"""

import asyncio
import struct
import sys
from collections.abc import AsyncIterator, Set
from socket import IPPROTO_TCP
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout
from cilia.abi.enums import CtRole, NextHopKind, TcpFlag
from cilia.abi.structs import Ct4Key, Ct6Key, CtEntry, EgressPathKey
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.reach.attempts import checksum
from services.agent.core.conntrack.gc import BATCH_SIZE, has_seen_reply, is_closed

HOP_LIMIT: Final = 64
TABLES: Final[dict[int, MapLayout[Any, CtEntry]]] = {4: maps.CT4, 6: maps.CT6}


async def find_connections(objects: LoadedObject, lost: Set[EgressPathKey]) -> AsyncIterator[tuple[int, bytes]]:
    """Yield the group and a keepalive probe for each open connection on some paths."""
    groups = {each.group.to_bytes(4, sys.byteorder) for each in lost}
    for family in {each.family for each in lost}:
        with objects.map(TABLES[family]) as table:
            size = table.layout.key.size
            for keys, values in table.batches(BATCH_SIZE):
                packed = bytes(values)
                entries = CtEntry.unpack_each(packed) if any(each in packed for each in groups) else ()
                for index, entry in enumerate(entries):
                    pod = entry.side[entry.initiator]
                    group = int.from_bytes(pod.mac[:4], sys.byteorder)
                    if pod.kind == NextHopKind.EGRESS and (group, pod.tunnel, family) in lost and _is_open(entry):
                        key = table.layout.key.unpack(keys[index * size : (index + 1) * size])
                        yield group, build_keepalive(key, entry)
                await asyncio.sleep(0)


def _is_open(entry: CtEntry) -> bool:
    return has_seen_reply(IPPROTO_TCP, entry) and not is_closed(entry.state) and not entry.role & CtRole.SERVICE


def build_keepalive(key: Ct4Key | Ct6Key, entry: CtEntry) -> bytes:
    """Return a keepalive probe from a connection's server, preceded by its EtherType."""
    pod, server = entry.initiator, 1 - entry.initiator
    numbers = (entry.side[pod].acknowledged - 1) % (1 << 32), entry.side[server].acknowledged
    segment = struct.pack("!HHIIBBH4x", key.port[server], key.port[pod], *numbers, 5 << 4, TcpFlag.ACK, 0xFFFF)
    if isinstance(key, Ct6Key):
        addresses = key.address[server] + key.address[pod]
        header = struct.pack("!HIHBB", 0x86DD, 6 << 28, len(segment), IPPROTO_TCP, HOP_LIMIT)
    else:
        addresses = struct.pack("!II", key.address[server], key.address[pod])
        header = struct.pack("!HHH4xBB", 0x0800, 0x4500, 20 + len(segment), HOP_LIMIT, IPPROTO_TCP)
        header += checksum(header[2:] + addresses).to_bytes(2)
    total = checksum(addresses + struct.pack("!HH", IPPROTO_TCP, len(segment)) + segment)
    return header + addresses + segment[:16] + total.to_bytes(2) + segment[18:]
