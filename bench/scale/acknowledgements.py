"""Acknowledges policy changes on behalf of the scale benchmark's simulated nodes."""

import asyncio
import time
from array import array
from collections import defaultdict
from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Raw
from nats.aio.msg import Msg

from bench.scale.population import node_name
from bench.scale.workload import REAL_NODES, Workload
from cilia.abi.enums import PolicyLimit
from cilia.bus import Bus
from cilia.contracts.distribution import Delta, DeltaBatch
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.realisation import Acknowledgement
from cilia.contracts.shared_rules import SHARED_RULES
from cilia.contracts.tables import RESOLVED

NODES_PER_TURN: Final = 100
_DELTA: Final = msgspec.msgpack.Decoder(Delta[Raw, Raw])
_BATCH: Final = msgspec.msgpack.Decoder(DeltaBatch[Raw, Raw])


class Acknowledgements:
    """One subscriber of the table ``resolved`` for all simulated nodes."""

    def __init__(self, bus: Bus, workload: Workload) -> None:
        self._bus = bus
        self._identities = {
            node: array("I", (*workload.identities_on(node), SHARED_RULES))
            for node in range(REAL_NODES, workload.nodes)
        }
        self._numbers: dict[str, int] = {node_name(node): node for node in self._identities}
        self._nodes: defaultdict[int, array[int]] = defaultdict(lambda: array("I"))
        for node, identities in self._identities.items():
            for identity in identities:
                self._nodes[identity].append(node)
        self._collected: dict[int, int] = {}
        """Subject -> sequence, for deltas that take effect with the next beacon."""

    async def start(self, revision: int) -> None:
        """Follow the table, and acknowledge all subjects as agents do after their first sync."""
        subjects = self._bus.subjects
        await self._bus.subscribe(subjects.delta(RESOLVED), self._handle_delta)
        await self._bus.subscribe(subjects.delta_batch(RESOLVED, "*"), self._handle_batch)
        await self._bus.subscribe(subjects.beacon(RESOLVED), self._handle_beacon)
        await self._acknowledge_everywhere(dict.fromkeys(self._nodes, revision))

    async def acknowledge(self, node: int, subjects: dict[Identity, Revision]) -> None:
        """Publish one node's acknowledgement."""
        message = Acknowledgement(node_name(node), subjects, len(subjects), time.time_ns(), int(PolicyLimit.ENTRIES))
        await self._bus.publish(self._bus.subjects.ack(message.node), msgspec.json.encode(message))

    async def _handle_delta(self, message: Msg) -> None:
        delta = _DELTA.decode(message.data)
        if delta.part == delta.parts - 1:
            changed = {int(message.subject.rpartition(".")[2]): delta.sequence}
            if delta.together:
                self._collected |= changed
            else:
                await self._acknowledge_everywhere(changed)

    async def _handle_batch(self, message: Msg) -> None:
        if node := self._numbers.get(message.subject.rpartition(".")[2]):
            deltas = _BATCH.decode(message.data).deltas
            await self.acknowledge(node, {Identity(int(shard)): Revision(each.sequence) for shard, each in deltas})

    async def _handle_beacon(self, _: Msg) -> None:
        await asyncio.sleep(0)  # the task of the deltas first empties its queue
        changed, self._collected = self._collected, {}
        await self._acknowledge_everywhere(changed)

    async def _acknowledge_everywhere(self, changed: Mapping[int, int]) -> None:
        nodes = set[int]().union(*(self._nodes.get(subject, ()) for subject in changed))
        for count, node in enumerate(nodes, 1):
            here = changed.keys() if len(changed) == 1 else changed.keys() & self._identities[node]
            await self.acknowledge(node, {Identity(subject): Revision(changed[subject]) for subject in here})
            if count % NODES_PER_TURN == 0:
                await asyncio.sleep(0)
