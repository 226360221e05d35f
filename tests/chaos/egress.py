"""Starts pods behind an egress gateway during a chaos run, and checks an outside server's log."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from itertools import count
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.runtime.errors import Failure
from laboratory.balancing.control import Services
from laboratory.egress.client_log import ClientLog
from laboratory.egress.eager_pod import EagerPod
from laboratory.egress.manifests import EGRESS_IPS, floating_policy
from laboratory.traffic.attempts import reaches_tcp
from laboratory.wait import wait_while
from tests.chaos.changes import RETRY_SECONDS
from tests.chaos.journal import Journal, Violation
from tests.chaos.schedule import FAULTS_SECONDS, Act, Fault, Kind
from tests.chaos.settlement import HEALING_SECONDS
from tests.chaos.traffic import PORT

DELETING_FAULTS: Final = frozenset({Kind.LOST_ETCD, Kind.OFFLINE_LOSS})
PAUSE_SECONDS: Final = 0.2
PODS_PER_IDENTITY: Final = 4


class NewPods:
    """Short-lived pods on every node, which a policy with a floating address selects."""

    def __init__(self, cluster: LocalCluster, journal: Journal) -> None:
        self.server = cluster.external_host()
        self.started = 0
        """Pods that were connected during faults."""
        self._cluster, self._journal = cluster, journal
        self._log, self._numbers, self._answered = ClientLog(cluster.layout, self.server), count(), 0
        # etcd has just restarted; the kind is admitted once new leaders have heard from all agents.
        asyncio.run(_retry(lambda: Services(cluster).apply(floating_policy())))

    async def churn(self, node: str) -> None:
        """Start one pod after another while a round's faults begin."""
        deadline = self._journal.seconds + FAULTS_SECONDS
        while self._journal.seconds < deadline:
            with suppress(Failure):  # a fault may keep the agent from connecting the pod
                is_answered = await self._run_pod(node, seconds=0.5)
                self.started += 1
                self._answered += is_answered
            await asyncio.sleep(PAUSE_SECONDS)

    async def restore_policy(self, acts: Sequence[Act]) -> None:
        """Apply the policy again if a round has emptied etcd, as ``cilia status`` asks."""
        if any(isinstance(act.what, Fault) and act.what.kind in DELETING_FAULTS for act in acts):
            await _retry(lambda: Services(self._cluster, seconds=10).store(floating_policy()))

    async def check(self) -> None:
        """Check the log after a round, and that a new pod on each node reaches the server.

        Raises:
            Violation: The server saw a wrong address, or the gateway did not recover.
        """
        for node in self._cluster.state.nodes:
            if not await self._run_pod(node.name, seconds=20):
                raise Violation(f"a new pod on {node.name} does not reach the outside server")
        if (seen := self._log.read()) != set(EGRESS_IPS):
            raise Violation(f"the outside server saw {sorted(seen)} instead of {EGRESS_IPS}")
        self._journal.note(f"no wrong address from {self.started} new pods; {self._answered} were answered at once")

    async def _run_pod(self, node: str, *, seconds: float) -> bool:
        """Create and delete a pod. Return True if it reached the server in both families."""
        number = next(self._numbers)
        with closing(
            await asyncio.to_thread(EagerPod, self._cluster.layout, node, f"new-{number}", self.server)
        ) as pod:
            try:
                await asyncio.to_thread(pod.connect, {"batch": str(number // PODS_PER_IDENTITY)})
                attempts = (reaches_tcp(pod.machine, each, PORT, seconds=seconds) for each in self.server.addresses)
                return all(await asyncio.gather(*attempts))
            finally:
                await _retry(pod.disconnect)


async def _retry(request: Callable[[], object]) -> None:
    async def failure() -> Failure | None:
        try:
            await asyncio.to_thread(request)
        except Failure as error:
            await asyncio.sleep(RETRY_SECONDS)
            return error
        return None

    await wait_while(failure, seconds=HEALING_SECONDS)
