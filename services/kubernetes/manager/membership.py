"""A client of etcd's Cluster API. It needs the etcd admin's certificate."""

from dataclasses import dataclass
from typing import Any

from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.schema import message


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
