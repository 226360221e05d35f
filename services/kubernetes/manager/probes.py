"""Probes etcd's members and changes their list, over one admin connection per member."""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.errors import KvstoreError
from cilia.store.kvstore.schema import message
from services.kubernetes.manager.config import Config

REPLY_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True)
class EtcdMember:
    """An entry of etcd's member list."""

    id: int
    peer_url: str
    is_learner: bool


class Membership:
    """etcd's member list. Each call raises ``Unavailable`` or ``KvstoreError`` if it fails."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    async def members(self) -> list[EtcdMember]:
        """Return the members, as confirmed by a quorum."""
        return _read_members(await self._call("MemberList", linearizable=True))

    async def add_learner(self, peer_url: str) -> list[EtcdMember]:
        """Add a member without a vote, and return all members. etcd allows only one learner."""
        return _read_members(await self._call("MemberAdd", peerURLs=[peer_url], isLearner=True))

    async def promote(self, member: EtcdMember) -> None:
        """Give a learner its vote. etcd refuses until the learner has caught up."""
        await self._call("MemberPromote", ID=member.id)

    async def remove(self, member: EtcdMember) -> None:
        """Remove a member. etcd refuses if the others would have no quorum."""
        await self._call("MemberRemove", ID=member.id)

    async def move_leader(self, member: EtcdMember) -> None:
        """Make a voter the Raft leader. Only the current leader accepts this call."""
        request = message("MoveLeaderRequest")(targetID=member.id)
        await self._channel.call("Maintenance/MoveLeader", request, "MoveLeaderResponse", idempotent=True)

    async def _call(self, name: str, **fields: object) -> Any:
        request = message(f"{name}Request")(**fields)
        return await self._channel.call(f"Cluster/{name}", request, f"{name}Response", idempotent=True)


def _read_members(response: Any) -> list[EtcdMember]:
    return [EtcdMember(each.ID, each.peerURLs[0], each.isLearner) for each in response.members]


class Health(NamedTuple):
    """The result of a probe."""

    responds: bool = False
    has_leader: bool = False
    is_leader: bool = False


class Probes:
    """The connections to the members that were probed last."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._channels: dict[tuple[str, str], Channel] = {}

    async def probe(self, epoch: str, addresses: Iterable[str]) -> dict[str, Health]:
        """Return the health of some members by address, and disconnect from all others."""
        wanted = {(epoch, each) for each in addresses}
        for key in self._channels.keys() - wanted:
            await self._channels.pop(key).close()
        for _, address in wanted - self._channels.keys():
            self._channels[epoch, address] = Channel(self._config.etcd(epoch, [address]))
        results = await asyncio.gather(*map(_probe, self._channels.values()))
        return {address: health for (_, address), health in zip(self._channels, results, strict=True)}

    def membership(self, epoch: str, address: str) -> Membership:
        """Return etcd's member list, as reached through a member that was just probed."""
        return Membership(self._channels[epoch, address])

    async def aclose(self) -> None:
        """Close all connections."""
        await self.probe("", ())


async def _probe(channel: Channel) -> Health:
    try:
        async with asyncio.timeout(REPLY_SECONDS):
            status = await channel.status_of(0)
    except (TimeoutError, Unavailable, KvstoreError):
        return Health()
    return Health(True, bool(status.leader), status.leader == status.header.member_id)
