"""Probes the gateways that local pods use, and keeps cilia_egress_paths in step."""

import asyncio
import logging
import struct
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence, Set
from socket import IPPROTO_TCP
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout
from cilia.abi.enums import CtRole, EgressFrame, NextHopKind, TcpFlag
from cilia.abi.structs import Ct4Key, Ct6Key, CtEntry, EgressPathKey
from cilia.contracts.egress import GatewayGroup, UsedGroup
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.reach.attempts import checksum
from cilia.runtime.concurrency.notify import Wakeup
from services.agent.core.conntrack.gc import BATCH_SIZE, has_seen_reply, is_closed
from services.agent.features.egress.source.paths import (
    NO_GATEWAY,
    STANDBY_ROUNDS,
    STARTUP_ROUNDS,
    GroupPaths,
    follow_gateway,
    path_id,
)
from services.agent.features.egress.source.schedule import ProbeSchedule, Target
from services.agent.features.egress.source.wire import Wire

log = logging.getLogger(__name__)

PROBE_SECONDS: Final = 0.25
HOP_LIMIT: Final = 64
TABLES: Final[dict[int, MapLayout[Any, CtEntry]]] = {4: maps.CT4, 6: maps.CT6}


class Failover:
    """The gateway groups in use, and the only writer of cilia_egress_paths.

    Args:
        node: This node's end of the tunnel.
        renew_flows: Has the flows of some groups evaluated again.
        choose_again: Has the pods of some policies choose among their groups again.
    """

    def __init__(
        self,
        objects: LoadedObject,
        wire: Wire,
        *,
        node: int,
        renew_flows: Callable[[Set[int]], None],
        choose_again: Callable[[Set[str]], None],
    ) -> None:
        self._objects, self._wire, self._node = objects, wire, node
        self._renew_flows, self._choose_again = renew_flows, choose_again
        self._map = objects.map(maps.EGRESS_PATHS)
        self.entries = dict(self._map.items())
        self.error = ""
        self._groups: dict[int, dict[int, GroupPaths]] = {}
        """By group ID and IP family."""
        self._kept = {key.group for key in self.entries}
        """Groups whose entries stay, although their policies are not known."""
        self._lost: set[EgressPathKey] = set()
        self._has_groups, self._has_lost = Wakeup(), Wakeup()
        self._schedule, self._has_new_targets = ProbeSchedule(), False

    def close(self) -> None:
        """Close the map."""
        self._map.close()

    def use(self, policy: str, group: GatewayGroup, families: Iterable[int]) -> None:
        """Add or update a group. It keeps its earlier families, which may still have flows."""
        known = self._groups.setdefault(group.id, {})
        for paths in known.values():
            paths.set_group(group)
        for family in set(families) - known.keys():
            known[family] = GroupPaths(policy, group, family=family, inherited=self.entries)
        self._kept.discard(group.id)
        self._has_new_targets = True
        self._has_groups.set()

    def choose_group(self, groups: Sequence[GatewayGroup], family: int) -> int:
        """Return the ID of the first of a policy's groups whose gateway has the best rank."""

        def rank(group: GatewayGroup) -> tuple[bool, ...]:
            paths = self._groups[group.id].get(family)
            return paths.rank() if paths else NO_GATEWAY

        return min(groups, key=rank).id

    def retain(self, groups: Set[int]) -> None:
        """Remove all other groups. The next :meth:`write` ends their connections."""
        self._groups = {group: paths for group, paths in self._groups.items() if group in groups}
        self._kept &= groups
        self._has_new_targets = True

    def _all(self) -> Iterator[GroupPaths]:
        return (paths for families in self._groups.values() for paths in families.values())

    def write(self) -> None:
        """Write the changed entries, and move or reset the flows that have to leave a gateway."""
        old = self.entries
        new = {key: path for key, path in old.items() if key.group in self._kept}
        for paths in self._all():
            new |= paths.entries()
        if new == old and not self.error:
            return
        try:
            self._map.update_many(item for item in new.items() if self.error or old.get(item[0]) != item[1])
            self._map.delete_many(old.keys() - new.keys())
        except MapError as error:
            self.error = f"failed to write the egress gateways, will retry: {error}"
            return
        self.entries, self.error = new, ""
        targets = {key: follow_gateway(new, key) for key in old if key.node}
        left = {key for key, node in targets.items() if node not in (key.node, old[key].node)}
        self._renew_flows({key.group for key in left})
        if lost := {key for key in left if not targets[key]}:
            self._lost |= lost
            self._has_lost.set()

    def repair(self) -> list[str]:
        """Undo external changes of the map, and describe them."""
        found = dict(self._map.items())
        wrong = {key for key, _ in found.items() ^ self.entries.items()}
        self._map.update_many((key, self.entries[key]) for key in wrong & self.entries.keys())
        self._map.delete_many(wrong - self.entries.keys())
        self._renew_flows({key.group for key in wrong})
        return [f"{key} was {found.get(key, 'missing')}" for key in wrong]

    async def run(self) -> None:
        """Probe until cancelled. Answers wait in the socket, so a late agent misses none."""
        rounds_left = 0
        while True:
            while not (self._groups or self.error):
                self._schedule = ProbeSchedule()  # its results would be outdated
                await self._has_groups.wait()
            if self._has_new_targets:
                self._has_new_targets, rounds_left = False, STARTUP_ROUNDS
                self._schedule.set_targets(
                    {Target(each.group.id, node) for each in self._all() for node in each.gateways}
                )
            due = self._schedule.choose()
            sent = {*map(Target._make, self._wire.probe(due))}
            await asyncio.sleep(PROBE_SECONDS)
            if self._schedule.record(sent, self._wire.read_answers(STARTUP_ROUNDS * len(sent))):
                rounds_left = STARTUP_ROUNDS
            if rounds_left or self.error:  # after that, further misses change nothing
                rounds_left = max(rounds_left - (sent == due), 0)
                self._record(self._schedule.list_results(due - sent))
                self.write()

    def _record(self, answers: Mapping[EgressPathKey, str]) -> None:
        answered = {(paths.policy, paths.family) for paths in self._all() if paths.has_answer(answers)}
        reranked = set[str]()
        for paths in self._all():
            before, rank = paths.choose(), paths.rank()
            paths.record(answers, has_answer=(paths.policy, paths.family) in answered)
            if (node := paths.choose()) != before:
                name = paths.gateways[node].name if node else "no gateway"
                log.info("new IPv%d flows of egress gateway group %d use %s", paths.family, paths.group.id, name)
            if paths.rank() != rank:
                reranked.add(paths.policy)
        if reranked:
            self._choose_again(reranked)

    async def reset_lost(self) -> None:
        """End the connections of lost gateways, until cancelled."""
        while True:
            await self._has_lost.wait()
            lost, self._lost = self._lost, set()
            async for group, keepalive in find_connections(self._objects, lost):
                self._wire.send(EgressFrame.REPLY, group, self._node, keepalive)

    def describe(self, group: int) -> UsedGroup:
        """Return the state of a group. If its families differ, the gateway is that of IPv4."""
        families = [paths for _, paths in sorted(self._groups.get(group, {}).items())]
        chosen = (paths.gateways[node].name for paths in families if (node := paths.choose()))
        gateways = (each for paths in families for each in paths.gateways.values())
        responding = {each.name for each in gateways if each.has_answered and not each.is_silent}
        return UsedGroup(next(chosen, ""), tuple(sorted(responding)))

    def list_awaited(self, groups: Iterable[int]) -> set[str]:
        """Return the new gateways of a policy's groups whose first answer is still expected."""
        families = (paths for group in groups for paths in self._groups.get(group, {}).values())
        gateways = [each for paths in families for each in paths.gateways.values()]
        rounds = STANDBY_ROUNDS if any(each.has_answered for each in gateways) else STARTUP_ROUNDS
        settled = {each.name for each in gateways if each.has_answered or each.misses >= rounds}
        return {each.name for each in gateways} - settled

    def gateway_of(self, path: int, family: int) -> tuple[str, str] | None:
        """Return the node and the egress address that an event's path ID stands for."""
        for group, families in self._groups.items():
            if (paths := families.get(family)) and (gateway := paths.gateways.get(path_id(group, path))):
                return gateway.name, paths.address_of(gateway)
        return None


# Ends the TCP connections whose gateway is lost, even if their pods only wait for data.
#
# Each pod gets a keepalive probe in the server's name (RFC 9293, 3.8.4). The programs answer the
# pod's acknowledgement with a RST. Unlike a RST from the agent, the probe needs no exact sequence
# number, and does no harm if the gateway has returned meanwhile.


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
