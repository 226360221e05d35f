"""Sends the probes of :mod:`~.packets`, and collects their replies.

Probes leave through a raw socket. They pass the output chain, but encryption's routing rules do not
match them, because those rules select an IP protocol. Replies are read from a packet socket, ahead
of the input chain, whose conntrack has not seen a request that was inside VXLAN.
"""

import asyncio
import random
import socket
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, TypeVar

from cilia.kernel.reach.timeouts import sliced_timeout
from services.agent.base.datapath.netlink.notifications import JUMP_IF_EQUAL, LOAD_HALF, RETURN, attach_filter
from services.agent.features.node_health.packets import TOKEN_OFFSET, Packet

K = TypeVar("K")

ADDED_PROBES: Final = (1, 2, None)
"""For each attempt, how many further probes of a silent target it sends; None means all."""
SOURCE_PORTS: Final = range(512, 1024)
"""These are below the NAT ports, so they take no entry of cilia_nat."""
BUFFER_BYTES: Final = 4 << 20
ETH_P_IP, SO_SNDBUFFORCE, SO_RCVBUFFORCE = 0x0800, 32, 33
_REPLY_BYTES: Final = TOKEN_OFFSET + 4


async def find_silent(targets: Mapping[K, Iterable[Packet]], timeout_seconds: float) -> set[K]:
    """Return the targets that have probes, and reply to none of them in several attempts.

    Raises:
        OSError: This node cannot open a socket.
    """
    unsent = {key: iter(packets) for key, packets in targets.items()}
    probes, silent = list[tuple[K, Packet]](), set(targets)
    for added in ADDED_PROBES:
        probes = [each for each in probes if each[0] in silent]
        probes += [(key, packet) for key in silent for packet in islice(unsent[key], added)]
        silent = await _exchange(probes, timeout_seconds) if probes else set()
    return silent


async def _exchange(probes: Sequence[tuple[K, Packet]], timeout_seconds: float) -> set[K]:
    """Send each probe once, and return the targets without a reply."""
    prefix, silent = random.randrange(1, 1 << 16), {key for key, _ in probes}
    by_token = dict(enumerate(probes, prefix << 16))
    receiver = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(ETH_P_IP))
    try:
        _select_replies(receiver, prefix)
        _send({token: packet for token, (_, packet) in by_token.items()})
        with suppress(TimeoutError):
            async with sliced_timeout(timeout_seconds):
                while silent:
                    reply = await asyncio.get_running_loop().sock_recv(receiver, _REPLY_BYTES)
                    probe = by_token.get(int.from_bytes(reply[TOKEN_OFFSET:]))
                    if probe and socket.inet_ntoa(reply[12:16]) == probe[1].destination:
                        silent.discard(probe[0])
                    await asyncio.sleep(0)  # sock_recv does not yield while packets are queued
    finally:
        await asyncio.to_thread(receiver.close)  # the kernel waits for an RCU grace period
    return silent


def _select_replies(receiver: socket.socket, prefix: int) -> None:
    """Receive only the packets whose token starts with these 16 bits."""
    instructions = (
        (LOAD_HALF, 0, 0, TOKEN_OFFSET),
        (JUMP_IF_EQUAL, 0, 1, prefix),
        (RETURN, 0, 0, _REPLY_BYTES),
        (RETURN, 0, 0, 0),
    )
    attach_filter(receiver, instructions)
    receiver.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)


def _send(packets: Mapping[int, Packet]) -> None:
    source_port = random.choice(SOURCE_PORTS)
    with socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_RAW) as sender:
        sender.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, BUFFER_BYTES)
        for token, packet in packets.items():
            with suppress(OSError):  # a missing device or route, or the output chain, loses the probe
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, packet.path.device.encode())
                # Routing needs a source, and a WireGuard device has only a loopback address.
                sender.bind((packet.path.vxlan_source or packet.source, 0))
                sender.sendto(packet.encode(token, source_port), (packet.path.via or packet.destination, 0))
