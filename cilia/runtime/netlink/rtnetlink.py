"""Netlink socket that sends batches of requests and reads dumps.

Layouts follow linux/netlink.h and linux/rtnetlink.h. Every call waits for the kernel's RTNL lock,
so it must run in the worker thread, not in the event loop.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, Self

NLMSG_ERROR: Final = 2
NLMSG_DONE: Final = 3
NLM_F_REQUEST: Final = 0x1
NLM_F_ACK: Final = 0x4
NLM_F_DUMP_INTR: Final = 0x10
NLM_F_REPLACE: Final = 0x100
NLM_F_EXCL: Final = 0x200
NLM_F_CREATE: Final = 0x400
NLM_F_DUMP: Final = 0x300
SOL_NETLINK: Final = 270
NETLINK_CAP_ACK: Final = 10
NETLINK_GET_STRICT_CHK: Final = 12
HEADER: Final = struct.Struct("=IHHII")
ATTRIBUTE: Final = struct.Struct("=HH")
RECEIVE_BYTES: Final = 1 << 18
BATCH_SIZE: Final = 64
"""Requests per batch. The receive buffer has space for about 250 acknowledgements."""


DUMP_ATTEMPTS: Final = 10
"""Maximum number of attempts at a dump that concurrent changes interrupt."""


class Message(NamedTuple):
    """A message from the kernel: its header fields and its payload."""

    kind: int
    flags: int
    sequence: int
    payload: bytes


class Request(NamedTuple):
    """A request: its type, its flags other than REQUEST and ACK, and its payload."""

    kind: int
    flags: int
    body: bytes


class RtNetlink:
    """A netlink socket. It operates on the network namespace in which it was opened."""

    def __init__(self, protocol: int = socket.NETLINK_ROUTE) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)
        self._socket.bind((0, 0))
        for option in (NETLINK_CAP_ACK, NETLINK_GET_STRICT_CHK):
            self._socket.setsockopt(SOL_NETLINK, option, 1)
        self._sequence = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def call(self, kind: int, flags: int, body: bytes) -> None:
        """Send one request, and wait for its acknowledgement.

        Raises:
            OSError: The kernel rejected the request.
        """
        (error,) = self.call_many([Request(kind, flags, body)])
        if error:
            raise OSError(error, os.strerror(error))

    def call_many(self, requests: Sequence[Request]) -> list[int]:
        """Send requests that succeed or fail independently. Return the errno of each, or 0."""
        errors: list[int] = []
        for first in range(0, len(requests), BATCH_SIZE):
            errors += self._call_batch(requests[first : first + BATCH_SIZE])
        return errors

    def get(self, kind: int, body: bytes) -> bytes:
        """Request one object, and return the payload of the response.

        Raises:
            OSError: The kernel rejected the request.
        """
        self._sequence += 1
        self._send([Request(kind, 0, body)], self._sequence, acknowledge=False)
        (response,) = (each for each in self._receive() if each.sequence == self._sequence)
        if response.kind == NLMSG_ERROR:
            (error,) = struct.unpack_from("=i", response.payload)
            raise OSError(-error, os.strerror(-error))
        return response.payload

    def dump(self, kind: int, body: bytes) -> list[bytes]:
        """Request a dump, and return the payload of each message.

        A concurrent change can cause missing or duplicate entries. The kernel flags such a dump
        with NLM_F_DUMP_INTR, and this method then repeats it.

        Raises:
            OSError: The kernel rejected the request, for example with EINVAL for an unknown filter.
                EAGAIN means that every attempt was interrupted.
        """
        for _ in range(DUMP_ATTEMPTS):
            responses = self._dump(kind, body)
            if not any(each.flags & NLM_F_DUMP_INTR for each in responses):
                return [each.payload for each in responses[:-1]]
        raise OSError(errno.EAGAIN, "concurrent changes kept interrupting the netlink dump")

    def _dump(self, kind: int, body: bytes) -> list[Message]:
        """Return all messages of a dump, including the terminating message."""
        self._sequence += 1
        self._send([Request(kind, NLM_F_DUMP, body)], self._sequence, acknowledge=False)
        responses: list[Message] = []
        while not responses or responses[-1].kind not in (NLMSG_DONE, NLMSG_ERROR):
            responses += [each for each in self._receive() if each.sequence == self._sequence]
        (error,) = struct.unpack_from("=i", responses[-1].payload)
        if error:
            raise OSError(-error, os.strerror(-error))
        return responses

    def _call_batch(self, requests: Sequence[Request]) -> list[int]:
        first = self._sequence + 1
        self._sequence += len(requests)
        self._send(requests, first, acknowledge=True)
        errors: dict[int, int] = {}
        while len(errors) < len(requests):
            for response in self._receive():
                if response.kind == NLMSG_ERROR and first <= response.sequence <= self._sequence:
                    (error,) = struct.unpack_from("=i", response.payload)
                    errors[response.sequence] = -error
        return [errors[sequence] for sequence in range(first, self._sequence + 1)]

    def _send(self, requests: Sequence[Request], first: int, *, acknowledge: bool) -> None:
        common = NLM_F_REQUEST | (NLM_F_ACK if acknowledge else 0)
        self._socket.send(
            b"".join(
                HEADER.pack(HEADER.size + len(request.body), request.kind, common | request.flags, sequence, 0)
                + request.body
                + bytes(-len(request.body) % 4)
                for sequence, request in enumerate(requests, first)
            )
        )

    def _receive(self) -> Iterator[Message]:
        """Yield the messages of one datagram."""
        datagram = self._socket.recv(RECEIVE_BYTES)
        at = 0
        while at < len(datagram):
            length, kind, flags, sequence, _ = HEADER.unpack_from(datagram, at)
            yield Message(kind, flags, sequence, datagram[at + HEADER.size : at + length])
            at += length + -length % 4


def attribute(kind: int, payload: bytes) -> bytes:
    """Return one ``struct rtattr`` with its payload, padded."""
    return ATTRIBUTE.pack(ATTRIBUTE.size + len(payload), kind) + payload + bytes(-len(payload) % 4)


def attributes(payload: bytes) -> dict[int, bytes]:
    """Return the attributes in a payload by their kind."""
    found: dict[int, bytes] = {}
    at = 0
    while at + ATTRIBUTE.size <= len(payload):
        length, kind = ATTRIBUTE.unpack_from(payload, at)
        if length < ATTRIBUTE.size:
            break
        found[kind] = payload[at + ATTRIBUTE.size : at + length]
        at += length + -length % 4
    return found
