"""A fake NATS server for the simulation, which speaks the text protocol of core NATS.

The client is the real nats-py. See
https://docs.nats.io/reference/reference-protocols/nats-protocol.
"""

import asyncio
import json
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Final

from laboratory.simulation.machine.network import Stream

PORT: Final = 4222
PING_SECONDS: Final = 2.0
PINGS: Final = 2
"""Unanswered pings after which a client is disconnected, as in a local cluster."""
MAX_PAYLOAD_BYTES: Final = 1 << 20
MAX_UNREAD_BYTES: Final = 64 << 20
"""Bytes that may wait for a client before it is cut off as a slow consumer."""
NO_RESPONDERS: Final = b"NATS/1.0 503\r\nNats-Subject: %b\r\n\r\n"
END: Final = b"\r\n"


@dataclass(frozen=True, eq=False, slots=True)
class Subscription:
    """Interest of a client in subjects; the members of a queue share their messages."""

    client: "Client"
    sid: bytes
    subject: str
    """May have wildcards."""
    queue: str


class NatsServer:
    """A server without a cluster. ``run`` is the program of its process.

    Args:
        chance: Chooses the member of a queue group.
        loses: Returns True to drop an incoming message with this subject.
    """

    def __init__(self, chance: Random, loses: Callable[[str], bool] = lambda _: False) -> None:
        self.chance = chance
        self.loses = loses
        self.clients: dict[Client, None] = {}
        self.messages = 0
        """Messages that clients sent."""
        self._numbers = count(1)
        self._order = count()
        self._exact: dict[str, dict[Subscription, int]] = {}
        self._patterns: dict[str, dict[Subscription, int]] = {}
        """Subject up to the first wildcard -> subscription -> its place in the delivery order."""

    def accept(self) -> "Client":
        """Return the protocol of a new connection."""
        return Client(self, next(self._numbers))

    async def run(self) -> None:
        """Ping idle clients, and disconnect those that do not reply."""
        while True:
            await asyncio.sleep(PING_SECONDS)
            for client in list(self.clients):
                client.look()

    def add(self, subscription: Subscription) -> None:
        """Add a subscription."""
        self._place(subscription)[subscription] = next(self._order)

    def remove(self, subscription: Subscription) -> None:
        """Remove a subscription."""
        self._place(subscription).pop(subscription, None)

    def _place(self, subscription: Subscription) -> dict[Subscription, int]:
        if "*" in subscription.subject or subscription.subject.endswith(">"):
            return self._patterns.setdefault(re.sub(r"[^.]*[*>].*", "", subscription.subject), {})
        return self._exact.setdefault(subscription.subject, {})

    def route(self, sender: "Client", subject: str, reply: str, headers: bytes, payload: bytes) -> None:
        """Deliver a message to its subscribers, and to one member of each queue group."""
        self.messages += 1
        if self.loses(subject):
            return
        taken = self._matches(subject)
        if not taken and reply:
            waiting = (each for each in self._matches(reply) if each.client is sender and not each.queue)
            if (first := next(waiting, None)) is not None:
                sender.deliver(first.sid, reply, "", NO_RESPONDERS % subject.encode(), b"")
            return
        groups: dict[str, list[Subscription]] = {}
        for each in taken:
            if each.queue:
                groups.setdefault(each.queue, []).append(each)
            else:
                each.client.deliver(each.sid, subject, reply, headers, payload)
        for members in groups.values():
            member = self.chance.choice(members)
            member.client.deliver(member.sid, subject, reply, headers, payload)

    def _matches(self, subject: str) -> list[Subscription]:
        tokens, prefix = subject.split("."), ""
        candidates: dict[Subscription, int] = {}
        for token in tokens:
            if found := self._patterns.get(prefix):
                candidates |= found
            prefix += f"{token}."
        matching = [each for each in candidates if matches(each.subject, tokens)]
        return [*self._exact.get(subject, ()), *sorted(matching, key=candidates.__getitem__)]


def matches(pattern: str, tokens: Sequence[str]) -> bool:
    """Return True if a subject, split into tokens, matches a pattern."""
    wanted = pattern.split(".")
    if wanted[-1] == ">":
        if len(tokens) < len(wanted):
            return False
        wanted, tokens = wanted[:-1], tokens[: len(wanted) - 1]
    return len(wanted) == len(tokens) and all(
        ours in ("*", theirs) for ours, theirs in zip(wanted, tokens, strict=True)
    )


class Client(asyncio.Protocol):
    """Connection of a client, as the server has it."""

    def __init__(self, server: NatsServer, number: int) -> None:
        self._server = server
        self._number = number
        self._buffer = b""
        self._subscriptions: dict[bytes, Subscription] = {}
        self._counts: Counter[bytes] = Counter()
        """Messages that each subscription got so far."""
        self._most: dict[bytes, int] = {}
        """Messages after which a subscription ends by itself."""
        self._pings = 0
        self._was_heard = True
        self._stream: Stream

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Greet the client."""
        assert isinstance(transport, Stream)
        self._stream = transport
        self._server.clients[self] = None
        info = {"server_id": "S", "version": "2.11.0", "headers": True, "proto": 1, "max_payload": MAX_PAYLOAD_BYTES}
        transport.write(b"INFO " + json.dumps({**info, "client_id": self._number}).encode() + END)

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the client."""
        self._server.clients.pop(self, None)
        for subscription in self._subscriptions.values():
            self._server.remove(subscription)
        self._subscriptions.clear()

    def look(self) -> None:
        """Ping the client if it is idle. Disconnect it after too many unanswered pings."""
        if self._was_heard:
            self._was_heard = False
        elif self._pings >= PINGS:
            self._cut("stale connection")
        else:
            self._pings += 1
            self._stream.write(b"PING\r\n")

    def deliver(self, sid: bytes, subject: str, reply: str, headers: bytes, payload: bytes) -> None:
        """Send a message to one of its subscriptions."""
        self._counts[sid] += 1
        if self._counts[sid] == self._most.get(sid):
            self._forget(sid)
        head = b" ".join(filter(None, (subject.encode(), sid, reply.encode())))
        if headers:
            sizes = b" %d %d" % (len(headers), len(headers) + len(payload))
            self._stream.write(b"HMSG " + head + sizes + END + headers + payload + END)
        else:
            self._stream.write(b"MSG " + head + b" %d" % len(payload) + END + payload + END)
        if self._stream.peer.unread_bytes > MAX_UNREAD_BYTES:
            self._cut("slow consumer")

    def data_received(self, data: bytes) -> None:
        """Carry commands out."""
        self._was_heard = True
        buffer = self._buffer + data if self._buffer else data
        at = 0
        while (line_end := buffer.find(END, at)) >= 0:
            command, *words = filter(None, buffer[at:line_end].split(b" "))
            after = line_end + 2
            if command in (b"PUB", b"HPUB"):
                after += int(words[-1]) + 2
                if len(buffer) < after:
                    break
                self._publish(command, words, buffer[line_end + 2 : after - 2])
            else:
                self._obey(command, words)
            at = after
        self._buffer = buffer[at:]

    def _publish(self, command: bytes, words: list[bytes], body: bytes) -> None:
        header_size = int(words[-2]) if command == b"HPUB" else 0
        names = words[: -2 if header_size else -1]
        if len(body) > MAX_PAYLOAD_BYTES:
            self._cut("maximum payload violation")
            return
        reply = names[1].decode() if len(names) > 1 else ""
        self._server.route(self, names[0].decode(), reply, body[:header_size], body[header_size:])

    def _obey(self, command: bytes, words: list[bytes]) -> None:
        match command:
            case b"PING":
                self._stream.write(b"PONG\r\n")
            case b"PONG":
                self._pings = 0
            case b"SUB" if words[-1] not in self._subscriptions:
                subject, *queue, sid = words
                subscription = Subscription(self, sid, subject.decode(), queue[0].decode() if queue else "")
                self._subscriptions[sid] = subscription
                self._server.add(subscription)
            case b"UNSUB" if len(words) > 1 and int(words[1]) > self._counts[words[0]]:
                if words[0] in self._subscriptions:
                    self._most[words[0]] = int(words[1])
            case b"UNSUB":
                self._forget(words[0])

    def _forget(self, sid: bytes) -> None:
        """End a subscription, if it is there."""
        self._most.pop(sid, None)
        self._counts.pop(sid, None)
        if sid in self._subscriptions:
            self._server.remove(self._subscriptions.pop(sid))

    def _cut(self, reason: str) -> None:
        self._stream.write(f"-ERR '{reason}'\r\n".encode())
        self._stream.close()
        self.connection_lost(None)
