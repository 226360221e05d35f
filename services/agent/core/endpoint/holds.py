"""Holds back a new or relabelled pod's traffic with the nodes that would misjudge it.

A node that has not received a pod's address treats it like any other pod, or like the address's
previous owner. A rule that denies the pod would then miss it. That node's agent may be dead, so the
pod's own node drops the traffic instead, until the other node confirms the pod's identity::

    pod is created -> held for all nodes -> held for the nodes that must confirm -> not held

A relabelled pod skips the first hold, so it loses no traffic with nodes that respond. A hold
covers a node's pods, and its own addresses because of its host ports and its host policy.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.agent import AGENT_ADDRESSES_WAIT, AwaitAddresses
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.messages import Empty
from cilia.contracts.realisation import POLICY_KNOWN, ConfirmingNodes, WaitKnown
from cilia.contracts.tables import ONE_SHARD, Node
from cilia.kernel.datapath.errors import MapFull
from cilia.runtime.concurrency.notify import AsyncSignal, Wakeup
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Failure, Refused, Unavailable
from cilia.runtime.text.lists import join_few
from cilia.table.subscriber import TableSubscriber
from services.agent.base.address import Prefix, ip_to_int
from services.agent.base.datapath.drift.loop import differences, read_between_writes
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.core.endpoint.hold_map import HeldBlocks, HoldMap
from services.agent.core.endpoint.previous_owners import PreviousOwner, PreviousOwners
from services.agent.core.endpoint.publication import RESPONSE_MARGIN_SECONDS
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.node.feed import blocks_of

log = logging.getLogger(__name__)

ALL_NODES: Final = Prefix(0, 0)
RETRY_SECONDS: Final = 0.5
MAX_RETRY_SECONDS: Final = 30.0
RETRIES_PER_SECOND: Final = 20
MAX_UNLISTED_NODES: Final = 64
"""Up to this cluster size, all nodes must confirm if the policy component does not respond."""
MAX_REMEMBERED: Final = 8192
"""Number of identities whose revisions are remembered."""
MANY_NODES: Final = 1024
"""Only LARGE_RETRIES pods at a time ask more nodes than this again."""
LARGE_RETRIES: Final = 2
MAX_COMPARED_ENTRIES: Final = 1024
"""The drift check decodes a larger map only if its digest is wrong."""
LIST_SECONDS: Final = 1.0
CONFIRM_SECONDS: Final = 2.0


@dataclass(eq=False, slots=True)
class _Hold:
    """The nodes that have yet to confirm one pod, at a policy revision."""

    revision: Revision
    nodes: set[NodeName] = field(default_factory=set)


class TrafficHolds:
    """The holds of this node's pods. The supervisor runs ``run``.

    Args:
        renew_flows: Makes the data plane re-evaluate the flows of an address.
        wait_for_policies: Waits until this node enforces a revision, for its pods and itself.
        caution_of: Returns the latest revision that may have moved a denial of an identity.
    """

    def __init__(
        self,
        bus: Bus,
        node: NodeName,
        *,
        table: HoldMap,
        previous: PreviousOwners,
        endpoints: Endpoints,
        nodes: TableSubscriber[NodeName, Node],
        renew_flows: Callable[[int], None],
        wait_for_policies: Callable[[Revision], Awaitable[None]],
        caution_of: Callable[[Identity], int],
    ) -> None:
        self._wait_for_policies, self._caution_of = wait_for_policies, caution_of
        self._bus = bus
        self._node = node
        self.table = table
        self._endpoints = endpoints
        self._nodes = nodes
        self._renew_flows = renew_flows
        self._holds: dict[EndpointId, _Hold] = {}
        self._inherited = set(table.entries)
        """Endpoints with entries of the previous agent, whose nodes are not known yet."""
        self._previous = previous
        self._revisions: dict[Identity, tuple[Revision, int]] = {}
        """The revision that the policy component last named for each identity, and its caution."""
        self._known_here = {pod.identity for pod in endpoints if pod.id not in self._inherited}
        """Identities whose pods need not wait for a revision on this node."""
        self._wakeup = Wakeup()
        self._large_retries = asyncio.Semaphore(LARGE_RETRIES)
        self._blocks: dict[tuple[str, ...], tuple[Prefix, ...]] = {}
        """The parsed pod CIDRs and addresses of the awaited nodes, which all holds share."""
        self.absent: set[NodeName] = set()
        """Nodes whose pods this node does not know (:mod:`~.absent_nodes`). They cannot confirm."""
        self.before_adoption = AsyncSignal[[]]()
        """Awaited before any hold of the previous agent can end."""
        self.confirming_pod = AsyncSignal[AwaitAddresses]()
        """Awaited before this node confirms a new pod of any node."""

    def __len__(self) -> int:
        return len(self._holds) + len(self._inherited)

    def awaited_nodes(self, endpoint: EndpointId) -> tuple[NodeName, ...]:
        """Return the nodes for which a pod is held."""
        return tuple(sorted(self._holds[endpoint].nodes)) if endpoint in self._holds else ()

    def is_held_for_all(self, endpoint: EndpointId) -> bool:
        """Return True if a pod is held for all nodes, alone or with its whole node."""
        return self.table.holds_node or ALL_NODES in self.table.entries.get(endpoint, ())

    def warnings(self) -> Iterator[str]:
        """Yield a description of the traffic that is held back, if there is any."""
        if pods := [pod.full_name for pod in self._endpoints if pod.id in self._holds or pod.id in self._inherited]:
            nodes = set[str]().union(*(hold.nodes for hold in self._holds.values()))
            where = join_few(sorted(nodes)) or "other nodes"
            yield (
                f"traffic between {join_few(sorted(pods))} and the pods and ports on {where} is dropped "
                "(peer-not-ready) until the agents there confirm which policy rules apply; check those agents"
            )

    def begin(self, pod: Pod, revision: Revision) -> None:
        """Hold a pod that is not connected yet for all nodes, until :meth:`confirm` has run."""
        self._write(pod.id, {ALL_NODES: revision})

    def resume(self, pod: Pod) -> None:
        """Hold a pod for all nodes, because the previous agent ended while relabelling it."""
        self.begin(pod, Revision(1))  # the row's revision is lost, and 0 would skip the checks
        self._inherited.add(pod.id)

    def extend(self, endpoint: EndpointId, nodes: set[NodeName], revision: Revision) -> None:
        """Hold a pod for more nodes, unless it is held for all nodes.

        Raises:
            MapFull: There is no space for the hold.
        """
        blocks = self.table.entries.get(endpoint, {})
        if ALL_NODES not in blocks:
            self._store(endpoint, _Hold(max((revision, *blocks.values())), nodes | self._nodes_in_map(endpoint)))

    async def confirm(self, pod: Pod, revision: Revision, previous: Pod | None = None) -> None:
        """Request the confirmations that a pod needs, and hold it for the nodes that give none.

        The caller must set a timeout.

        Args:
            revision: Revision of the pod's row.
            previous: The pod before its identity changed.

        Raises:
            MapFull: There is no space for the hold.
        """
        await self._nodes.wait_complete()
        owners = self._previous.for_addresses(pod.addresses)
        labels = {each.labels for each in (*owners, previous) if each is not None} - {pod.labels}
        # A pod that is only renumbered can wait for the policy component without any harm.
        may_ask_all = previous is None or previous.labels != pod.labels
        hold = await self._find_hold(pod, revision, sorted(labels), may_ask_all=may_ask_all)
        if self._node in hold.nodes:
            await self._confirm_here(pod, Revision(0) if pod.identity in self._known_here else hold.revision)
        self._known_here.add(pod.identity)
        hold.nodes.update(self._nodes_in_map(pod.id), *(each.unconfirmed for each in owners))
        hold.nodes.discard(self._node)
        await self._request_confirmations(pod, hold)
        hold.nodes |= self.absent
        self._store(pod.id, hold)
        self._previous.remove(pod.addresses)

    async def _confirm_here(self, pod: Pod, revision: Revision) -> None:
        """Wait for this node's policies and gateways, because no hold covers the own node."""
        if revision:
            await self._wait_for_policies(revision)
        await self.confirming_pod.emit(
            AwaitAddresses(tuple(filter(None, pod.addresses)), pod.identity, revision=revision)
        )

    def forget(self, pod: Pod) -> None:
        """Remove the hold of a disconnected pod, and remember that the pod had its addresses."""
        self._previous.add(pod.addresses, PreviousOwner(pod.labels, tuple(self._nodes_in_map(pod.id))))
        self._store(pod.id, _Hold(Revision(0)))

    async def run(self) -> None:
        """Request the missing confirmations again and again, until cancelled."""
        await self._nodes.wait_complete()
        if self._inherited:
            await self.before_adoption.emit()
        while True:
            while not len(self):
                await self._wakeup.wait()
            await asyncio.gather(*map(self._retry, sorted({*self._holds, *self._inherited})))
            requests = sum(len(hold.nodes - self.absent) for hold in self._holds.values())
            await asyncio.sleep(min(max(RETRY_SECONDS, requests / RETRIES_PER_SECOND), MAX_RETRY_SECONDS))

    async def check_drift(self) -> list[Drift]:
        """Check and repair the map once, and return the differences."""
        is_large = sum(map(len, self.table.entries.values())) > MAX_COMPARED_ENTRIES
        if is_large and await read_between_writes(self.table.is_intact, lambda: self.table.writes) is not False:
            return [Drift("holds", ())]
        written = self.table.entries
        self.table.reload()
        wrong = differences(self.table.entries, {endpoint: each for endpoint, each in written.items() if each})
        for endpoint, (_, blocks) in wrong.items():
            self._write(endpoint, blocks or {})
        texts = [f"the entries of endpoint {endpoint} were changed" for endpoint in wrong]
        if self.table.is_node_held() != self.table.holds_node:
            self.table.hold_node(is_held=self.table.holds_node)
            for address in (address for pod in self._endpoints for address in pod.address_ints):
                self._renew_flows(address)
            texts.append("the entry for all endpoints was changed")
        return [Drift("holds", tuple(texts))]

    def close(self) -> None:
        """Close the map. Its entries remain."""
        self.table.close()

    @property
    def _rows(self) -> Mapping[NodeName, Node]:
        return self._nodes.rows(ONE_SHARD)

    async def _find_hold(
        self, pod: Pod, revision: Revision, labels: list[tuple[str, ...]], *, may_ask_all: bool
    ) -> _Hold:
        caution = self._caution_of(pod.identity)
        while (listed := await list_confirming_nodes(self._bus, pod, revision, labels)) is None:
            if may_ask_all and len(self._rows) <= MAX_UNLISTED_NODES:
                named, before = self._revisions.get(pod.identity, (revision, 0))
                return _Hold(named if caution == before else Revision(max(named, caution)), set(self._rows))
            await asyncio.sleep(RETRY_SECONDS)
        if len(self._revisions) >= MAX_REMEMBERED:
            self._revisions.clear()
            self._known_here.clear()
        if self._revisions.get(pod.identity, (0, 0))[0] != listed.revision:
            self._known_here.discard(pod.identity)
        self._revisions[pod.identity] = listed.revision, caution
        rows = self._rows  # their names take no further memory
        return _Hold(listed.revision, {rows[each].name if each in rows else each for each in listed.confirming})

    async def _request_confirmations(self, pod: Pod, hold: _Hold) -> None:
        if nodes := hold.nodes - self.absent:
            hold.nodes -= await request_confirmations(self._bus, pod, hold.revision, nodes) - self.absent
        if len(hold.nodes) > MANY_NODES:  # parse now, because _store cannot pause
            time_slice = TimeSlice(is_short=True)
            for row in filter(None, map(self._rows.get, tuple(hold.nodes))):
                self._blocks_of(row)
                self._addresses_of(row)
                await time_slice.maybe_yield()

    def _blocks_of(self, row: Node) -> tuple[Prefix, ...]:
        if (blocks := self._blocks.get(row.pod_cidrs)) is None:
            blocks = self._blocks[row.pod_cidrs] = blocks_of(row)
        return blocks

    def _addresses_of(self, row: Node) -> tuple[Prefix, ...]:
        """Return the addresses of a node."""
        if (texts := (row.ipv4, row.ipv6, *row.addresses)) not in self._blocks:
            self._blocks[texts] = tuple(Prefix(ip_to_int(each)) for each in texts if each)
        return self._blocks[texts]

    def _nodes_in_map(self, endpoint: EndpointId) -> set[NodeName]:
        """Return the nodes whose blocks are among an endpoint's entries."""
        if endpoint not in self._inherited:
            return set(self.awaited_nodes(endpoint))
        blocks = self.table.entries.get(endpoint, {}).keys()
        if ALL_NODES in blocks:  # the pod's previous labels may be lost, so any node may still allow those
            return self._rows.keys() - {self._node}
        return {name for name, row in self._rows.items() if not blocks.isdisjoint(self._blocks_of(row))}

    async def _retry(self, endpoint: EndpointId) -> None:
        pod, hold = self._endpoints.get(endpoint), self._holds.get(endpoint)
        try:
            if pod is None:
                self._store(endpoint, _Hold(Revision(0)))
            elif hold is not None:
                async with self._large_retries if len(hold.nodes - self.absent) > MANY_NODES else nullcontext():
                    await self._request_confirmations(pod, hold)
                if self._holds.get(endpoint) is hold:  # the pod may have been relabelled or deleted
                    self._store(endpoint, hold)
            elif endpoint in self._inherited and pod.identity:
                await self._adopt_hold(pod)
        except MapFull as error:
            log.error("failed to hold back the traffic of endpoint %d, will retry: %s", endpoint, error)

    async def _adopt_hold(self, pod: Pod) -> None:
        """Take over a hold that the previous agent left in the map."""
        blocks = self.table.entries[pod.id]
        hold = _Hold(max(blocks.values()), self._nodes_in_map(pod.id))
        if ALL_NODES in blocks:
            hold.revision = (await self._find_hold(pod, hold.revision, [], may_ask_all=True)).revision
            await self._request_confirmations(pod, hold)
            hold.nodes |= self.absent
        if pod.id in self._inherited:
            self._store(pod.id, hold)
            self._previous.remove(pod.addresses)

    def _store(self, endpoint: EndpointId, hold: _Hold) -> None:
        """Write a hold to the map, without the nodes that have left the cluster or run Cilium."""
        rows = self._rows
        hold.nodes = {each for each in hold.nodes if each in rows and not rows[each].runs_cilium} - {self._node}
        held = [block for node in hold.nodes for block in self._blocks_of(rows[node])]
        held += (each for node in hold.nodes for each in self._addresses_of(rows[node]))
        self._write(endpoint, dict.fromkeys(held, hold.revision))
        self._inherited.discard(endpoint)
        self._holds.pop(endpoint, None)
        if hold.nodes:
            self._holds[endpoint] = hold
            self._wakeup.set()
        if not self.table.entries or len(self._blocks) > 3 * len(rows):
            self._blocks.clear()

    def _write(self, endpoint: EndpointId, blocks: HeldBlocks) -> None:
        if self.table.replace(endpoint, blocks) and (pod := self._endpoints.get(endpoint)):
            for address in pod.address_ints:
                self._renew_flows(address)


# Finds the nodes that must confirm a pod's identity, and requests their confirmations.


async def list_confirming_nodes(
    bus: Bus, pod: Pod, revision: Revision, previous_labels: Iterable[tuple[str, ...]]
) -> ConfirmingNodes | None:
    """Return the nodes that must confirm a pod; None if the policy component does not respond.

    Args:
        revision: Revision of the pod's row.
        previous_labels: The label sets that other nodes may still associate with its addresses.
    """
    request = WaitKnown(pod.identity, revision, 0.0, list_confirming=True, previous_labels=tuple(previous_labels))
    try:
        return await bus.call(POLICY_KNOWN, request, timeout=LIST_SECONDS)
    except (Refused, Unavailable) as error:
        log.info("failed to find the nodes whose policies restrict endpoint %s: %s", pod.full_name, error)
        return None


async def request_confirmations(bus: Bus, pod: Pod, revision: Revision, nodes: Collection[NodeName]) -> set[NodeName]:
    """Return those of some nodes that apply the right rules to a pod's addresses.

    Args:
        revision: The first revision whose resolved policy includes the pod's identity.
    """
    addresses = tuple(filter(None, pod.addresses))
    request = AwaitAddresses(addresses, pod.identity, CONFIRM_SECONDS - RESPONSE_MARGIN_SECONDS, revision)
    confirmed = set[NodeName]()

    def report(node: NodeName, outcome: Empty | Failure) -> None:
        if isinstance(outcome, Empty):
            confirmed.add(node)

    await Fanout(bus, AGENT_ADDRESSES_WAIT, request, has_short_slices=True).stream(
        sorted(nodes), CONFIRM_SECONDS, report
    )
    return confirmed
