"""Announces this node's pods to the cluster, through the identity component.

The module also checks that other nodes have updated the policies that select a new pod's identity.
A node with an outdated policy would drop the pod's first packets.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from cilia.bus import Bus
from cilia.contracts import identity_service
from cilia.contracts.agent import AGENT_ADDRESSES_WAIT, AwaitAddresses
from cilia.contracts.identity_service import Published, PublishEndpoint, RepublishEndpoints, WithdrawEndpoint
from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName, Revision
from cilia.contracts.messages import ProblemCode
from cilia.contracts.realisation import POLICY_KNOWN, WaitKnown
from cilia.contracts.tables import Endpoint
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from services.agent.core.endpoint.store import Pod

log = logging.getLogger(__name__)

ATTEMPTS: Final = 6
ATTEMPT_SECONDS: Final = 1.5
"""Timeout of one attempt. NATS drops a hung replica within 8 s. With the delays, the last attempt
starts after that, and before the 10 s that a new pod may take.
"""
FIRST_BACKOFF_SECONDS: Final = 0.1
MAX_BACKOFF_SECONDS: Final = 0.5
"""First and maximum delay between attempts, before jitter."""
RESPONSE_MARGIN_SECONDS: Final = 0.2
"""Part of a timeout that is reserved for the response to arrive."""
MAX_REQUESTED: Final = 64
"""Maximum number of nodes from which a new pod's addresses are confirmed.

If more nodes select the identity, they still receive the addresses, but the agent does not wait.
"""
RETRY_SECONDS: Final = 2.0
MAX_RETRY_SECONDS: Final = 5.0
BATCH_SECONDS: Final = 5.0
MAX_BATCH_BACKOFF_SECONDS: Final = 15.0


class IdentityNotPropagated(Exception):
    """Some nodes have not applied an identity yet."""

    def __init__(self, nodes: tuple[NodeName, ...]) -> None:
        super().__init__(", ".join(nodes))
        self.nodes = nodes


class EndpointPublisher:
    """Publishes and withdraws the rows of local pods. The supervisor runs ``run``."""

    def __init__(self, bus: Bus, node: NodeName, *, with_names: bool = False) -> None:
        self._with_names = with_names
        self._bus = bus
        self._node = node
        self._withdrawn: dict[EndpointId, tuple[asyncio.Event, Callable[[], None]]] = {}
        self._aware: dict[Identity, tuple[NodeName, ...]] = {}
        """Identity -> nodes whose policy selects it and that have applied it."""
        self._unaware: dict[Identity, tuple[NodeName, ...]] = {}
        self._wake = Wakeup()
        self._backoff = Backoff(RETRY_SECONDS, MAX_RETRY_SECONDS)

    @property
    def pending(self) -> int:
        """Number of withdrawals that the identity component has not confirmed yet."""
        return len(self._withdrawn)

    async def publish(self, pod: Pod, incarnation: Incarnation) -> Published:
        """Write a pod's row and return it with its identity.

        Raises:
            Refused, Unavailable: The identity component rejected the row or did not respond.
        """
        row = row_of(self._node, pod, with_names=self._with_names)
        request = PublishEndpoint(row, pod.labels, incarnation, pod.identity_labels)
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        for attempt in range(1, ATTEMPTS):
            try:
                return await self._bus.call(identity_service.IDENTITY_PUBLISH, request, timeout=ATTEMPT_SECONDS)
            except (Refused, Unavailable) as error:
                if isinstance(error, Refused) and error.problem.code is not ProblemCode.BUSY:
                    raise
                log.info(
                    "failed to publish endpoint %s to the cluster (attempt %d), will retry: %s",
                    pod.full_name,
                    attempt,
                    error,
                )
            await backoff.sleep()
        return await self._bus.call(identity_service.IDENTITY_PUBLISH, request, timeout=ATTEMPT_SECONDS)

    async def publish_many(self, pods: Sequence[Pod], incarnation: Incarnation) -> Sequence[EndpointId] | None:
        """Write the rows of running pods after etcd has lost them, and return the IDs written.

        Returns:
            None if the identity component does not respond, or is too old for this request.
        """
        rows = tuple((row_of(self._node, pod, with_names=self._with_names), pod.labels) for pod in pods)
        request = RepublishEndpoints(self._node, incarnation, rows)
        backoff, failures = Backoff(MAX_BACKOFF_SECONDS, MAX_BATCH_BACKOFF_SECONDS), 0
        while failures < ATTEMPTS:
            try:
                return (
                    await self._bus.call(identity_service.IDENTITY_REPUBLISH, request, timeout=BATCH_SECONDS)
                ).written
            except NoResponders:
                break
            except Unavailable:
                failures += 1
            except Refused as refused:
                if refused.problem.code is not ProblemCode.BUSY:
                    return None if refused.problem.code is ProblemCode.UNAVAILABLE else ()
            await backoff.sleep()
        return None

    @property
    def unaware(self) -> Mapping[Identity, tuple[NodeName, ...]]:
        """Identity -> nodes that did not apply it in time.

        The tuple is empty if the check itself failed. An identity that all nodes applied is absent.
        """
        return self._unaware

    async def wait_propagated(self, pod: Pod, revision: Revision, *, seconds: float) -> None:
        """Wait up to ``seconds`` until all nodes that select a pod have its identity and addresses.

        Args:
            revision: Revision of the pod's row.
        """
        try:
            async with asyncio.timeout(seconds):
                nodes = self._aware.get(pod.identity)
                if nodes is None:
                    nodes = self._aware[pod.identity] = await self._wait_identity(pod.identity, revision, seconds)
                if len(nodes) <= MAX_REQUESTED:
                    await asyncio.gather(*(self._wait_addresses(node, pod, seconds) for node in nodes))
            self._unaware.pop(pod.identity, None)
        except IdentityNotPropagated as error:
            self._unaware[pod.identity] = error.nodes
        except (Refused, Unavailable, TimeoutError) as error:
            log.info("failed to check which nodes have updated their policies for identity %d: %s", pod.identity, error)
            self._unaware[pod.identity] = ()

    async def _wait_identity(self, identity: Identity, revision: Revision, seconds: float) -> tuple[NodeName, ...]:
        request = WaitKnown(identity, revision, seconds - RESPONSE_MARGIN_SECONDS)
        response = await self._bus.call(POLICY_KNOWN, request)
        if not response.complete:
            raise IdentityNotPropagated(response.stragglers)
        return tuple(each.node for each in response.nodes if each.node != self._node)

    async def _wait_addresses(self, node: NodeName, pod: Pod, seconds: float) -> None:
        request = AwaitAddresses(tuple(filter(None, pod.addresses)), pod.identity, seconds - RESPONSE_MARGIN_SECONDS)
        try:
            await self._bus.call_node(node, AGENT_ADDRESSES_WAIT, request)
        except (Refused, Unavailable) as error:
            raise IdentityNotPropagated((node,)) from error

    def forget_propagation(self, identity: Identity) -> None:
        """Forget which nodes have applied an identity, after its last local pod is gone."""
        self._aware.pop(identity, None)
        self._unaware.pop(identity, None)

    def withdraw(self, endpoint: EndpointId, finished: Callable[[], None]) -> asyncio.Event:
        """Queue the removal of a pod's row. Afterwards, call ``finished`` and set the event."""
        done, _ = self._withdrawn.setdefault(endpoint, (asyncio.Event(), finished))
        self._wake.set()
        return done

    async def run(self) -> None:
        """Send queued withdrawals, with retries, until cancelled."""
        while True:
            await self._wake.wait()
            pending = list(self._withdrawn)
            answered = await asyncio.gather(*(self._withdraw(endpoint) for endpoint in pending))
            for endpoint, gone in zip(pending, answered, strict=True):
                if gone:
                    done, finished = self._withdrawn.pop(endpoint)
                    finished()
                    done.set()
            if all(answered):
                self._backoff.reset()
            else:
                await self._backoff.sleep()
                self._wake.set()

    async def _withdraw(self, endpoint: EndpointId) -> bool:
        try:
            await self._bus.call(
                identity_service.IDENTITY_WITHDRAW, WithdrawEndpoint(self._node, endpoint), timeout=ATTEMPT_SECONDS
            )
        except Unavailable as error:
            log.info("failed to remove endpoint %d from the control plane, will retry: %s", endpoint, error)
            return False
        except Refused as refused:
            log.warning("failed to remove endpoint %d from the control plane: %s", endpoint, refused)
            return refused.problem.code is ProblemCode.NOT_FOUND
        return True


def row_of(node: NodeName, pod: Pod, *, with_names: bool = False) -> Endpoint:
    """Return the row that a pod has in the table of endpoints."""
    names, membership = (pod.dns_names, pod.membership) if with_names else ((), None)
    return Endpoint(
        node,
        pod.id,
        pod.identity,
        pod.ipv4,
        pod.ipv6,
        pod.namespace,
        pod.name,
        pod.named_ports,
        names,
        pod.owner,
        membership,
        pod.is_unready,
        probe_ports=pod.probe_ports if pod.uid else (),
    )
