"""Key rotations and a capture of the underlay, for a chaos run on an encrypted cluster."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.encryption import run_encrypt, through_wireguard
from laboratory.traffic.capture import Capture, capture
from laboratory.wait import block_until
from tests.chaos.journal import Journal, Violation
from tests.chaos.schedule import FAULTS_SECONDS
from tests.cluster.encryption.nodes import are_peers, wait_until_settled

ROTATIONS: Final = 4
CHECK_SECONDS: Final = 0.5


async def request_rotations(cluster: LocalCluster, journal: Journal) -> None:
    """Request rotations during a round's faults. A request may fail because of them."""
    for _ in range(ROTATIONS):
        await asyncio.sleep(FAULTS_SECONDS / ROTATIONS)
        run = await asyncio.to_thread(run_encrypt, cluster, "rotate", "--no-wait")
        journal.note(f"encrypt rotate: {(run.stdout + run.stderr).strip()}")


@asynccontextmanager
async def checking_encryption(cluster: LocalCluster, journal: Journal) -> AsyncIterator[None]:
    """Capture the underlay during a round, and check afterwards that the nodes agree on the keys.

    Raises:
        Violation, AssertionError: Clear text was sent, or WireGuard does not work.
    """
    with capture(cluster) as wire, through_wireguard(cluster, "node1", "node2"):
        async with asyncio.TaskGroup() as group:
            watching = group.create_task(_watch(wire))
            yield
            await asyncio.to_thread(wait_until_settled, cluster)
            await asyncio.to_thread(block_until, lambda: are_peers(cluster))
            watching.cancel()
    _check(wire)
    journal.note(f"the underlay carried {wire.wireguard_packets} WireGuard packets and no clear text")


async def _watch(wire: Capture) -> None:
    """End the round at the first clear text, because the cluster may never recover afterwards."""
    while True:
        _check(wire)
        await asyncio.sleep(CHECK_SECONDS)


def _check(wire: Capture) -> None:
    if problems := wire.problems():
        raise Violation("; ".join(problems))
