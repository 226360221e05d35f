"""TCP and UDP echo servers."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

MAX_DATAGRAM_BYTES: Final = 65_535
PKTINFO_BYTES: Final = 20
"""``struct in6_pktinfo``: an address, and the index of a device."""
SO_SNDBUFFORCE, SO_RCVBUFFORCE = 32, 33
MAX_CONCURRENT: Final = 64
"""Maximum number of datagrams to echo before yielding to the event loop."""
BUFFER_BYTES: Final = 1 << 23
"""Size of the socket buffers. They are large, because an overflow on a busy CPU would drop the
datagrams of all clients at once.
"""


async def echo_tcp(listening: socket.socket, *, seconds: float | None = None) -> "asyncio.Server":
    """Send back whatever arrives on connections to a socket; close each after ``seconds``."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(seconds):
                while data := await reader.read(65536):
                    writer.write(data)
                    await writer.drain()
        except (ConnectionError, TimeoutError):
            writer.transport.abort()
        finally:
            writer.close()

    return await asyncio.start_server(echo, sock=listening)


class UdpEcho:
    """A UDP echo server. It replies from the address that was contacted, as a host has several.

    Args:
        reply: Builds the reply from a datagram and its sender's address.
    """

    def __init__(self, opened: socket.socket, reply: Callable[[bytes, Any], bytes] = lambda data, _: data) -> None:
        self._socket, self._reply = opened, reply
        for buffer in (SO_SNDBUFFORCE, SO_RCVBUFFORCE):
            opened.setsockopt(socket.SOL_SOCKET, buffer, BUFFER_BYTES)
        if opened.family == socket.AF_INET6:
            opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        asyncio.get_running_loop().add_reader(opened, self._echo_batch)

    def close(self) -> None:
        """Stop the server, and close its socket."""
        if self._socket.fileno() >= 0:  # its machine may have closed it
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()

    def _echo_batch(self) -> None:
        """Echo a batch of datagrams. One per callback would be too slow on a busy event loop."""
        for _ in range(MAX_CONCURRENT):
            try:
                data, ancillary, _, sender = self._socket.recvmsg(MAX_DATAGRAM_BYTES, socket.CMSG_SPACE(PKTINFO_BYTES))
            except BlockingIOError:
                return
            came_to = [(level, kind, value[:16] + bytes(4)) for level, kind, value in ancillary]  # ifindex 0: any
            with suppress(OSError):
                self._socket.sendmsg([self._reply(data, sender)], came_to, 0, sender)
