"""Checks each etcd member: whether it responds, has a leader and has free space."""

import asyncio
import re
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cilia.contracts.replicas import KvstoreMember
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.config import EtcdConfig
from cilia.store.kvstore.errors import KvstoreError, NotAuthorised

REPLY_SECONDS: Final = 1.0
_ALARM_RE: Final = re.compile(r"alarm:\s*(\w+)")
_SIZE_RE: Final = re.compile(
    r"^etcd_mvcc_db_total_size_in_bytes (\S+)$.*^etcd_server_quota_backend_bytes (\S+)$", re.M | re.S
)
_ALARM_NAMES: Final = {1: "NOSPACE", 2: "CORRUPT"}  # etcdserverpb.AlarmType


async def query_members(channel: Channel, config: EtcdConfig) -> tuple[KvstoreMember, ...]:
    """Return the status of all current endpoints, which are queried concurrently."""

    async def ask(endpoint: str) -> KvstoreMember:
        try:
            async with asyncio.timeout(REPLY_SECONDS):
                try:
                    status = await channel.status_of(endpoint)
                except NotAuthorised as error:
                    if not error.lacks_permission:
                        raise
                    return await _add_size(channel, await _query_without_root(channel, endpoint))
        except TimeoutError:
            return KvstoreMember(endpoint, "no answer")
        except Unavailable as error:
            return KvstoreMember(endpoint, error.reason)
        except KvstoreError as error:
            return KvstoreMember(endpoint, str(error))
        return KvstoreMember(
            endpoint,
            version=status.version,
            has_leader=bool(status.leader),
            size_bytes=status.dbSize,
            quota_bytes=status.dbSizeQuota or config.quota_bytes,
            alarms=tuple(sorted(set(_ALARM_RE.findall(" ".join(status.errors))))),
        )

    return tuple(await asyncio.gather(*map(ask, channel.current_endpoints())))


async def _query_without_root(channel: Channel, endpoint: str) -> KvstoreMember:
    """Return the leader state and the alarms of a member that reports its status only to root.

    etcd 3.4.42 to 3.4.45, 3.5.28 to 3.5.31 and 3.6.0 to 3.6.11 do so. Their version stays unknown.
    """
    try:
        reply = await channel.alarms_of(endpoint)
    except Unavailable:
        return KvstoreMember(endpoint, has_leader=False)
    except NotAuthorised as error:
        if not error.lacks_permission:
            raise
        # 3.4.42, 3.5.28 and 3.6.9 hide alarms too. etcd checks for a leader before permissions.
        return KvstoreMember(endpoint, has_leader=True)
    alarms = {_ALARM_NAMES.get(each.alarm, str(each.alarm)) for each in reply.alarms}
    return KvstoreMember(endpoint, has_leader=True, alarms=tuple(sorted(alarms)))


async def _add_size(channel: Channel, member: KvstoreMember) -> KvstoreMember:
    """Add a member's size and quota from its metrics, unless it does not serve them in time."""
    with suppress(OSError):  # includes the timeout
        async with asyncio.timeout(REPLY_SECONDS / 2):
            if found := _SIZE_RE.search(await channel.metrics_of(member.endpoint)):
                return replace(member, size_bytes=int(float(found[1])), quota_bytes=int(float(found[2])))
    return member
