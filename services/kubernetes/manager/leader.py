"""Runs the leader's loops whenever this manager holds the Lease."""

import asyncio
import logging
from functools import partial
from typing import Final

from cilia.runtime.process.lifecycle import Loop, supervise
from services.kubernetes.manager.contents import Contents
from services.kubernetes.manager.context import Context, Inventory, reconcile
from services.kubernetes.manager.lease import RENEW_SECONDS, Lease
from services.kubernetes.manager.members import Members
from services.kubernetes.manager.refresh import Refresher
from services.kubernetes.manager.rollouts import resume_rollouts
from services.kubernetes.manager.scaling import scale_deployments

log = logging.getLogger(__name__)

RESYNC_SECONDS: Final = 60.0


async def lead_when_elected(context: Context) -> None:
    """Take part in the election until cancelled."""
    lease = Lease(context)
    while True:
        await lease.acquire()
        log.info("this manager leads")
        try:
            await _lead(context, lease)
        finally:
            await lease.release()
        log.info("this manager has stopped leading")
        await asyncio.sleep(2 * RENEW_SECONDS)  # another manager goes first


async def _lead(context: Context, lease: Lease) -> None:
    ended = asyncio.Event()
    inventory, contents, refresher = Inventory(context), Contents(context), Refresher(context)
    record, pods, nodes, deployments = context.records.watch, context.pods, inventory.nodes, inventory.deployments

    async def hold_lease() -> None:
        await lease.hold()
        ended.set()
        await asyncio.Event().wait()

    loops: dict[str, Loop] = {
        "lease": hold_lease,
        "nodes": nodes.run,
        "deployments": deployments.run,
        "replica sets": inventory.replica_sets.run,
        "members": Members(context, inventory, ended.set).run,
    }
    for purpose, step, watches in (
        ("prepare etcd or save its state", contents.prepare_and_save, (record,)),
        ("update etcd's users", contents.maintain, (record,)),
        ("scale the Deployments", partial(scale_deployments, context, inventory), (pods, nodes, deployments)),
        ("resume rollouts", partial(resume_rollouts, context, inventory), (deployments, inventory.replica_sets)),
        ("announce the servers to components", refresher.refresh_components, (record, pods)),
        ("announce the servers to agents", refresher.refresh_agents, (record,)),
    ):
        loops[purpose] = partial(reconcile, purpose, step, RESYNC_SECONDS, *watches)
    await supervise(loops, stop=ended)
