"""Members of etcd, each asked for itself: whether it answers, has a leader, and has room."""

import asyncio
import re
from typing import Final

from cilia.contracts.replicas import KvstoreMember
from cilia.errors import Unavailable
from cilia.kvstore.channel import Channel
from cilia.kvstore.config import EtcdConfig
from cilia.kvstore.errors import KvstoreError

ANSWER_SECONDS: Final = 1.0
_ALARM: Final = re.compile(r"alarm:\s*(\w+)")


async def ask_members(channel: Channel, config: EtcdConfig) -> tuple[KvstoreMember, ...]:
    """Ask all configured endpoints side by side."""

    async def ask(index: int, endpoint: str) -> KvstoreMember:
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                status = await channel.status_of(index)
        except (TimeoutError, Unavailable):
            return KvstoreMember(endpoint, "no answer")
        except KvstoreError as error:
            return KvstoreMember(endpoint, str(error))
        return KvstoreMember(
            endpoint,
            version=status.version,
            has_leader=bool(status.leader),
            size_bytes=status.dbSize,
            quota_bytes=status.dbSizeQuota or config.quota_bytes,
            alarms=tuple(sorted(set(_ALARM.findall(" ".join(status.errors))))),
        )

    return tuple(await asyncio.gather(*(ask(*each) for each in enumerate(config.endpoints))))
