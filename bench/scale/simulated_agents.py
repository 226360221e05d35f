"""Simulates the agents of the scale benchmark's nodes that exist only as entries in etcd.

Outside the storms, they share one NATS connection. They copy a real agent, the *model*: its latest
heartbeat, and its response to each request. Their messages therefore have the real content and
size, and they never respond before a real kernel has been programmed.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec
from nats.aio.msg import Msg

from bench.scale.cluster import NODES
from bench.scale.pacing import due
from bench.scale.population import node_name
from cilia.bus import Bus
from cilia.contracts.ids import Incarnation
from cilia.contracts.messages import Empty, Reply
from cilia.contracts.recovery import AGENT_RECOVERY, NodeRecovery
from cilia.runtime.errors import Unavailable

MODEL: Final = NODES[0]
BEAT_SECONDS: Final = 9.0
"""Mean interval of an agent's heartbeats, with the default settings."""
COPY_SECONDS: Final = 1.0
"""Time for which equal requests share one response of the model."""
_NO_INCARNATION: Final = b'"incarnation":null'
_MODEL_NAME: Final = f'"{MODEL}"'.encode()


class _Forwarded:
    """A request to the model, and the nodes and reply subjects that wait for its response."""

    def __init__(self) -> None:
        self.expires = time.monotonic() + COPY_SECONDS
        self.waiting: list[tuple[str, str]] = []
        self.response = b""


class SimulatedAgents:
    """Sends heartbeats and responds to requests."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.incarnations: dict[int, Incarnation] = {}
        self.hanging: set[str] = set()
        """Nodes whose agents stay subscribed, but send nothing."""
        self.unpublished: set[str] = set()
        """Nodes whose pods a rebuilt etcd lacks."""
        self._heartbeat = b'{"node":%b,%b}' % (_MODEL_NAME, _NO_INCARNATION)
        self.connections: dict[int, Callable[[str, bytes], None]] = {}
        """Sends a heartbeat on the node's own connection, if it has one."""
        self._inbox = f"_INBOX.bench.copies.{MODEL}"  # the model may reply only under its own name
        self._forwarded: list[_Forwarded] = []
        self._latest: dict[tuple[str, bytes], _Forwarded] = {}

    async def run(self) -> None:
        """Act for the nodes in ``incarnations`` until cancelled."""
        bus, nodes = self._bus, tuple(self.incarnations)
        subject, inbox = bus.subjects.request("ipam", "heartbeat"), bus.new_inbox()
        await bus.subscribe(inbox, ignore)
        await bus.subscribe(f"{subject}.{MODEL}", self._copy_heartbeat)
        await bus.subscribe(f"{self._inbox}.*", self._copy_response)
        await bus.subscribe(bus.subjects.every("node"), self._handle_request)
        async for turn in due(len(nodes) / BEAT_SECONDS):
            number = nodes[turn % len(nodes)]
            node, incarnation = node_name(number), self.incarnations[number]
            if node not in self.hanging:
                payload = _renamed(self._heartbeat, node).replace(_NO_INCARNATION, b'"incarnation":%d' % incarnation)
                if send := self.connections.get(number):
                    send(f"{subject}.{node}", payload)
                    continue
                with suppress(Unavailable):
                    await bus.publish(f"{subject}.{node}", payload, reply=inbox)

    async def _copy_heartbeat(self, message: Msg) -> None:
        fields = msgspec.json.decode(message.data)
        _make_peers_reachable(fields.get("summaries", {}).get("status"))
        self._heartbeat = msgspec.json.encode(fields | {"incarnation": None})

    async def _handle_request(self, message: Msg) -> None:
        _, node, call = message.subject.rsplit(".", 2)
        if node in NODES or node in self.hanging:
            return
        if call == "addresses-wait":  # the model's policy does not select the same pods
            await self._bus.publish(message.reply, msgspec.json.encode(Reply(Empty())))
            return
        if call == AGENT_RECOVERY.name:
            progress = NodeRecovery("its agent has not published its pods" if node in self.unpublished else "")
            await self._bus.publish(message.reply, msgspec.json.encode(Reply(progress)))
            return
        forwarded = self._latest.get((call, message.data))
        if forwarded is None or forwarded.expires < time.monotonic():
            forwarded = self._latest[call, message.data] = _Forwarded()
            reply = f"{self._inbox}.{len(self._forwarded)}"
            self._forwarded.append(forwarded)
            await self._bus.publish(self._bus.subjects.node(MODEL, call), message.data, reply=reply)
        forwarded.waiting.append((node, message.reply))
        await self._respond(forwarded)

    async def _copy_response(self, message: Msg) -> None:
        forwarded = self._forwarded[int(message.subject.rpartition(".")[2])]
        fields = msgspec.json.decode(message.data)
        _make_peers_reachable(fields.get("ok"))
        forwarded.response = msgspec.json.encode(fields)
        await self._respond(forwarded)

    async def _respond(self, forwarded: _Forwarded) -> None:
        while forwarded.response and forwarded.waiting:
            node, reply = forwarded.waiting.pop()
            await self._bus.publish(reply, _renamed(forwarded.response, node))


async def ignore(_: Msg) -> None:
    """Discard a response."""


def _renamed(payload: bytes, node: str) -> bytes:
    return payload.replace(_MODEL_NAME, f'"{node}"'.encode())


def _make_peers_reachable(status: dict[str, Any] | None) -> None:
    """Remove the model's failed health probes, because simulated nodes cannot reply to probes."""
    if status and (health := status.get("health")):
        health |= {"peers": [], "counts": {"reachable": sum(health["counts"].values())}}
