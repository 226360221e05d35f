"""A minimal NATS client, cheap enough that one process can hold thousands."""

import asyncio
from collections.abc import Callable
from typing import Final, cast

HEAD_BYTES: Final = 64
"""The start of a payload that is kept. The rest is discarded as it arrives."""


class Connection(asyncio.Protocol):
    """Parses what a server sends.

    Args:
        deliver: Gets the subject, the start of the payload and its size, for each whole message.
        on_error: Gets each error that the server reports.
    """

    def __init__(self, deliver: Callable[[bytes, bytes, int], None], on_error: Callable[[str], None]) -> None:
        self._deliver, self._on_error = deliver, on_error
        self._transport: asyncio.Transport | None = None
        self._rest, self._skip = b"", 0
        self._message = (b"", b"", 0)
        self.pongs = self.unanswered_pings = 0
        self.changed = asyncio.Event()
        """Set when the connection closes, and by the pongs that end the handshake and the SUBs."""

    @property
    def is_open(self) -> bool:
        """Whether the connection is up."""
        return self._transport is not None and not self._transport.is_closing()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, _: Exception | None) -> None:
        """Wake the owner."""
        self._transport = None
        self.changed.set()

    def abort(self) -> None:
        """Close the connection immediately."""
        if self._transport:
            self._transport.abort()
        self.connection_lost(None)

    def write(self, data: bytes) -> None:
        """Send data, unless the connection is closed."""
        if self._transport and self.is_open:
            self._transport.write(data)

    def publish(self, subject: str, payload: bytes, reply: str) -> None:
        """Send a request."""
        self.write(b"PUB %b %b %d\r\n%b\r\n" % (subject.encode(), reply.encode(), len(payload), payload))

    def data_received(self, data: bytes) -> None:
        """Handle all complete operations."""
        if self._skip > len(data):
            self._skip -= len(data)
            return
        if self._skip:
            self._deliver(*self._message)
        data, at = self._rest + data, self._skip
        while (end := data.find(b"\r\n", at)) >= 0:
            words, body = data[at:end].split(), end + 2
            if words[0] not in (b"MSG", b"HMSG"):
                self._handle_control(words)
                at = body
                continue
            start, stop = body + (int(words[-2]) if words[0] == b"HMSG" else 0), body + int(words[-1])
            if (head_end := min(stop, start + HEAD_BYTES)) > len(data):
                break
            self._message, at = (words[1], data[start:head_end], stop - start), stop + 2
            if at <= len(data):
                self._deliver(*self._message)
        self._rest, self._skip = data[at:], max(0, at - len(data))

    def _handle_control(self, words: list[bytes]) -> None:
        if words[0] == b"PING":
            self.write(b"PONG\r\n")
        elif words[0] == b"PONG":
            self.pongs, self.unanswered_pings = self.pongs + 1, 0
            if self.pongs <= 2:
                self.changed.set()
        elif words[0] == b"-ERR":
            self._on_error(b" ".join(words[1:]).decode())
