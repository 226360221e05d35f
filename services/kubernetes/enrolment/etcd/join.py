"""Makes this node a member of the running etcd cluster, before its own etcd starts.

The chart's ``files/prepare-etcd.sh`` runs this program in etcd's data directory, on a node that has
no data or is not a recorded member. It prints etcd's ``--initial-cluster`` if it added the node.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Mapping
from pathlib import Path

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import EtcdConfig
from cilia.store.kvstore.errors import KvstoreError
from services.kubernetes.enrolment.etcd.membership import Membership, connect_membership


async def join(etcd: Membership, *, own_url: str, names: Mapping[str, str], data: Path) -> str:
    """Add this node as a learner, in place of its old entry and of members that the chart dropped.

    Args:
        own_url: This node's peer URL.
        names: Peer URL -> name, for each member that the chart lists.
        data: etcd's directory ``member``. A removed member's data is kept under a new name.

    Returns:
        etcd's ``--initial-cluster``; empty if the node is a member already and has its data.
    """
    members = await etcd.members()
    if _has_wal(data) and any(member.peer_url == own_url for member in members):
        return ""
    _archive_data_dir(data)
    for member in members:
        if member.peer_url == own_url or member.peer_url not in names:
            await etcd.remove(member)
            print(f"removed the etcd member at {member.peer_url}", file=sys.stderr)
    return ",".join(f"{names[each.peer_url]}={each.peer_url}" for each in await etcd.add_learner(own_url))


def _has_wal(data: Path) -> bool:
    return (data / "wal").is_dir()


def _archive_data_dir(data: Path) -> None:
    if data.exists():
        data.rename(data.with_name(f"{data.name}.{time.strftime('%Y%m%dT%H%M%S')}"))


async def _join_with_retry(arguments: argparse.Namespace) -> str:
    config = EtcdConfig(endpoints=tuple(arguments.endpoints.split(",")), tls=arguments.tls)
    names = {url: name for name, url in (peer.split("=") for peer in arguments.peers.split(","))}
    backoff = Backoff(1.0, 5.0)
    while True:
        try:
            async with connect_membership(config) as etcd:
                return await join(etcd, own_url=arguments.url, names=names, data=Path("member"))
        except (KvstoreError, Unavailable) as error:
            print(
                f"failed to join etcd, will retry: {error}; if etcd has lost its quorum, run 'cilia restore'",
                file=sys.stderr,
            )
            await backoff.sleep()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="this node's etcd peer URL")
    parser.add_argument("peers", help="all etcd members, as NAME=URL,...")
    parser.add_argument("endpoints", help="the client addresses of all etcd members, as HOST:PORT,...")
    parser.add_argument("tls", type=Path, help="directory with the etcd admin's credentials")
    print(asyncio.run(_join_with_retry(parser.parse_args())))
