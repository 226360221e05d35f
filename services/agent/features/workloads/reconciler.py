"""Keeps each endpoint's labels, owner, probes and source verification in sync with its Pod.

All pods are compared at startup, to find changes made while the agent was down. An up-to-date pod
costs one comparison. An endpoint is left unchanged if the agent has no Kubernetes data for its pod.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final

from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import BadLabel
from cilia.contracts.workloads import Workload
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused, Unavailable
from services.agent.base.errors import AgentError
from services.agent.base.reconcile.plan import Plan, WriteResult
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.workloads.desired import labels_of

log = logging.getLogger(__name__)

MAX_CONCURRENT: Final = 32
"""Maximum number of pods that are updated concurrently."""
CHANGE_SECONDS: Final = 10.0
"""Timeout for a pod's new identity and policy. After it, the change is undone and retried."""
FIRST_RETRY_SECONDS: Final = 0.5
MAX_RETRY_SECONDS: Final = 10.0


class LabelReconciler:
    """Keeps endpoints' labels in sync with the workloads table. The supervisor runs ``run``.

    Args:
        row_of: Returns the row of an endpoint's pod, if there is one.
    """

    def __init__(
        self, endpoints: Endpoints, lifecycle: EndpointLifecycle, row_of: Callable[[Pod], Workload | None]
    ) -> None:
        self._endpoints = endpoints
        self._lifecycle = lifecycle
        self._row_of = row_of
        self._desired: dict[EndpointId, Workload] = {}
        self._plan = Plan(self._desired, {}, new_backoff=lambda: Backoff(FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS))
        self._blocked: dict[EndpointId, str] = {}
        """Why pods are blocked. Their rows count as applied, so that any other row is a change."""
        self._wakeup = Wakeup()
        endpoints.changing.subscribe(lambda _, pod: self.update_desired([pod]))

    def update_desired(self, pods: Iterable[Pod]) -> None:
        """Update the desired state of pods that were added, removed or possibly changed."""
        for pod in pods:
            row = None if pod.disconnecting else self._row_of(pod)
            if row == self._desired.get(pod.id):
                continue
            if row is None:
                del self._desired[pod.id]
            else:
                self._desired[pod.id] = row
            self._plan.touch([pod.id])
            self._wakeup.set()

    def status(self) -> LoopStatus:
        """Return the number of pods with pending label updates, and the first error."""
        plan = self._plan
        _, reason = plan.first_refusal() or (0, next(iter(self._blocked.values()), ""))
        return LoopStatus(LoopName.POD_LABELS, plan.desired, plan.pending, plan.failures, reason)

    async def run(self) -> None:
        """Apply pending updates and retries until cancelled."""
        plan, clock = self._plan, asyncio.get_running_loop().time
        while True:
            batch = plan.take(clock(), MAX_CONCURRENT)
            reasons = await asyncio.gather(*(self._sync_labels(*each) for each in batch.items()))
            refused = {endpoint: reason for endpoint, reason in zip(batch, reasons, strict=True) if reason}
            plan.finish(batch, WriteResult(refused), clock())
            if not (batch or plan.has_more):
                retry_at = plan.next_retry()
                await self._wakeup.wait(None if retry_at is None else max(0.0, retry_at - clock()))

    async def _sync_labels(self, endpoint: EndpointId, row: Workload | None) -> str:
        """Give a pod the labels of its row; return why that failed, or an empty text."""
        pod = self._endpoints.get(endpoint)
        if row is None or pod is None:
            self._blocked.pop(endpoint, None)
            return ""
        try:
            async with asyncio.timeout(CHANGE_SECONDS):
                if row.is_router != pod.is_router:
                    await self._lifecycle.set_router(endpoint, is_router=row.is_router)
                try:
                    labels = labels_of(pod.namespace, row)
                except BadLabel as error:  # with its old labels, the pod would escape policy
                    await self._lifecycle.block(endpoint)
                    self._blocked[endpoint] = f"pod {pod.full_name} is blocked until its labels are corrected: {error}"
                    log.warning("%s", self._blocked[endpoint])
                    return ""
                if labels != pod.labels or pod.is_blocked or row.owner not in ("", pod.owner):
                    await self._lifecycle.set_security_labels(endpoint, pod.namespace, labels, row.uid, owner=row.owner)
                if row.probe_ports != pod.probe_ports:
                    await self._lifecycle.set_probe_ports(endpoint, row.uid, row.probe_ports)
        except (AgentError, DatapathError, Refused, Unavailable, TimeoutError) as error:
            why = str(error) or f"the policy for the new labels was not enforced within {CHANGE_SECONDS:g} s"
            reason = f"failed to update the labels of pod {pod.full_name}: {why}"
            log.warning("%s", reason)
            return reason
        self._blocked.pop(endpoint, None)
        return ""
