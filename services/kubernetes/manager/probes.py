"""Asks each etcd member for its health, over one connection per member."""

import asyncio
from collections.abc import Iterable
from typing import Final, NamedTuple

from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.errors import KvstoreError
from services.kubernetes.manager.config import Config
from services.kubernetes.manager.membership import Membership

REPLY_SECONDS: Final = 2.0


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
