"""Elects the leading manager through a Kubernetes Lease, and runs the leader's loops."""

import asyncio
import logging
import time
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final

from cilia.contracts.installation import SECRET_LABELS
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop, supervise
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import Conflict
from services.kubernetes.api.objects import Metadata, Part
from services.kubernetes.api.resources import Resource
from services.kubernetes.manager.contents import Contents
from services.kubernetes.manager.context import Context, Inventory, reconcile
from services.kubernetes.manager.members import Members
from services.kubernetes.manager.refresh import Refresher
from services.kubernetes.manager.scaling import resume_rollouts, scale_deployments

log = logging.getLogger(__name__)

RESYNC_SECONDS: Final = 60.0
LEASES: Final = Resource("coordination.k8s.io/v1", "Lease", "leases")
LEASE_NAME: Final = "cilia-manager"
LEASE_SECONDS: Final = 15
RENEW_SECONDS: Final = 3.0


class _Spec(Part, frozen=True):
    holder_identity: str = ""


class _Lease(Part, frozen=True):
    metadata: Metadata = Metadata()
    spec: _Spec = _Spec()


class Lease:
    """This manager's view of the Lease. Expiry is measured on the local clock.

    Two leaders may overlap briefly. That is safe, because the record is written conditionally, and
    etcd refuses a change of members that would cost its quorum.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._seen, self._changed_at = _Lease(), time.monotonic()

    async def acquire(self) -> None:
        """Wait until this manager holds the Lease."""
        await self._context.pods.complete.wait()
        while not await self._try_to_hold():  # noqa: ASYNC110 - an expiry has no event
            await asyncio.sleep(RENEW_SECONDS)

    async def hold(self) -> None:
        """Renew the Lease, and return when it is lost."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LEASE_SECONDS) as expiry:
                while self._seen.spec.holder_identity == self._context.config.replica:
                    await asyncio.sleep(RENEW_SECONDS)
                    began = asyncio.get_running_loop().time()
                    if await self._try_to_hold():
                        expiry.reschedule(began + LEASE_SECONDS)

    async def release(self) -> None:
        """Let another manager lead at once."""
        if self._seen.spec.holder_identity == self._context.config.replica:
            with suppress(Unavailable, TimeoutError):
                async with asyncio.timeout(1):
                    await self._write("")

    async def _try_to_hold(self) -> bool:
        context, key = self._context, self._context.key(LEASE_NAME)
        try:
            found = await context.client.find(Request("GET", LEASES.path(key)), key, _Lease) or _Lease()
            if found != self._seen:
                self._seen, self._changed_at = found, time.monotonic()
            if self._is_available():
                await self._write(context.config.replica)
                return True
        except Conflict:
            pass
        except Unavailable as error:
            log.warning("failed to read or renew the Lease %s, will retry: %s", LEASE_NAME, error)
        return False

    def _is_available(self) -> bool:
        name, age_seconds = self._seen.spec.holder_identity, time.monotonic() - self._changed_at
        if name in ("", self._context.config.replica) or age_seconds > LEASE_SECONDS:
            return True
        # If Kubernetes has given up the holder's pod, a rebuild need not wait for the expiry. After
        # a partition this manager may not know a live holder yet, so that one gets time to renew.
        holder, own = self._context.pod(name), self._context.pod(self._context.config.replica)
        return bool(own and own.is_staying) and (not holder.is_staying if holder else age_seconds > 2 * RENEW_SECONDS)

    async def _write(self, holder: str) -> None:
        version, now = self._seen.metadata.resource_version, f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
        body = {
            "apiVersion": LEASES.api_version,
            "kind": LEASES.kind,
            "metadata": {"name": LEASE_NAME, "labels": SECRET_LABELS, "resourceVersion": version},
            "spec": {"holderIdentity": holder, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": now},
        }
        method, name = ("PUT", LEASE_NAME) if version else ("POST", "")
        request = Request(method, LEASES.path(self._context.key(name)), body=body)
        self._seen = await self._context.client.call(request, _Lease)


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
