"""One gateway on this node: fills its feed from the agent's tables, and links its replicas."""

import asyncio
import time
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final, NamedTuple

import msgspec

from cilia.bus import Bus
from cilia.contracts.agent import AwaitAddresses, AwaitSecrets
from cilia.contracts.gateway_denials import AwaitDenials
from cilia.contracts.gateways import AwaitGateway, GatewayKey, GatewayPart, GatewayReplicas, gateway_shard
from cilia.contracts.ids import EndpointId, NodeName, history_of
from cilia.contracts.layer7 import SecretRef
from cilia.contracts.tables import ONE_SHARD, Node
from cilia.envoy.gateway_link import EntryKey, EntryKind, Requests, Target, split_backends_name
from cilia.model.http.files import LogSettings
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.runtime.concurrency.time_slice import Steps, run_sliced
from cilia.runtime.errors import Unavailable
from cilia.table.subscriber import TableSubscriber
from services.agent.base.config import Config
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Place, eligible_backends
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.store import Pod
from services.agent.features.gateway.denials import DenialCache
from services.agent.features.gateway.feed import Feed, NotKnown
from services.agent.features.gateway.link import ReplicaLink
from services.agent.features.proxy.secrets import SecretCache

MAX_WAIT_SECONDS: Final = 30.0
CATCH_UP_SECONDS: Final = 0.2
"""Longest wait for other changes that may have preceded a change of routes."""
_decode_targets: Final = msgspec.msgpack.Decoder(tuple[Target, ...]).decode


class Sources(NamedTuple):
    """What the gateways of a node share."""

    config: Config
    bus: Bus
    table: TableSubscriber[GatewayKey, GatewayPart]
    balancer: BalancerSubsystem
    nodes: TableSubscriber[NodeName, Node]
    on_requests: Callable[[str, Requests], None]
    on_readiness: Callable[[], None]


class LocalGateway:
    """A gateway's feed, secrets and links."""

    def __init__(self, name: str, sources: Sources) -> None:
        self.shard = gateway_shard(name)
        self.links: dict[EndpointId, ReplicaLink] = {}
        self._name, self._sources = name, sources
        proxy = sources.config.proxy
        log = LogSettings(enabled=proxy.flows, query=proxy.flow_query, headers=proxy.flow_headers)
        self._feed = Feed(self._look_up, log)
        self._feed.lacks_denials = True
        self._secrets = SecretCache(sources.bus, sources.config.node, {}, self._on_secrets, gateway=name)
        self._wanted_secrets: set[str] = set()
        self._unchecked: set[str] = set()
        """The Services whose new backends wait for the denials."""
        self._changed_at: dict[str, int] = {}
        """The revision for which each of those Services waits."""
        self._touched = set(sources.table.rows(self.shard))
        self._tasks: dict[EndpointId, asyncio.Task[None]] = {}
        self._families: set[int] = set()
        self._wakeup, self._progressed = Wakeup(), Broadcast()
        self._denials = DenialCache(sources.bus, sources.config.node, name, self._wakeup.set)
        self._begun_rounds = self._settled_round = 0

    def set_replicas(self, pods: Sequence[Pod], group: asyncio.TaskGroup) -> None:
        """Start the links of new replicas in ``group``, and end those of former ones."""
        self._families = {4} if all(pod.ipv4 for pod in pods) else set()
        self._families |= {6} if all(pod.ipv6 for pod in pods) else set()
        for endpoint in self.links.keys() - {pod.id for pod in pods}:
            del self.links[endpoint]
            self._tasks.pop(endpoint).cancel()
        for pod in pods:
            if pod.id not in self.links:
                link = ReplicaLink(pod, self._feed, on_requests=partial(self._sources.on_requests, self._name))
                link.changed.subscribe(self._progressed.notify)
                link.readiness_changed.subscribe(self._sources.on_readiness)
                self.links[pod.id], self._tasks[pod.id] = link, group.create_task(link.run())
            self.links[pod.id].pod = pod
        self._progressed.notify()

    def touch_parts(self, keys: Iterable[GatewayKey]) -> None:
        """Record that rows of the gateway's shard have changed."""
        self._touched.update(keys)
        self._wakeup.set()

    def warnings(self) -> Iterator[str]:
        """Yield what is wrong with the replicas."""
        for link in self.links.values():
            replica = link.describe()
            subject = f"replica {replica.pod} of gateway {self._name}"
            if link.is_late and not replica.is_draining:
                yield f"{subject} {'is out of date' if replica.sequence else 'is not serving'}: {replica.obstacle}"
            if link.problem:
                yield f"{subject}: {link.problem}"
            for name, reason in islice(replica.refused.items(), 1):
                yield f"{subject} does not serve {name or 'its options'}: {reason}"
        yield from (f"gateway {self._name}: {problem}" for problem in self._secrets.problems()[:1])
        if self._denials.problem:
            yield f"gateway {self._name} may lack changes of policy: {self._denials.problem}"

    @property
    def checks_listeners(self) -> bool:
        """Whether all serving replicas can deny a backend on only some listeners."""
        return all(each.status.checks_listeners or each.is_down for each in self.links.values())

    async def await_sequence(self, request: AwaitGateway) -> GatewayReplicas:
        """Wait until the replicas serve a sequence, and the backends that the agent has now."""
        numbers: dict[ReplicaLink, int] = {}

        async def wait() -> None:
            await self._sources.table.wait_sequence(self.shard, request.sequence)
            if missing := {name for name in self._wanted_secrets if self._secrets.get(name) == {}}:
                await finishes_within(CATCH_UP_SECONDS, self._secrets.refresh(missing))
            await self._confirm(request.sequence, numbers)

        if request.timeout_seconds > 0:
            await finishes_within(min(request.timeout_seconds, MAX_WAIT_SECONDS), wait())
        replicas = tuple(link.describe(numbers.get(link)) for link in self.links.values())
        for link in self.links.values():
            if link not in numbers:
                link.probe()  # so that the next call notices a frozen replica
        return GatewayReplicas(replicas)

    async def await_secrets(self, request: AwaitSecrets) -> None:
        """Wait until the replicas use the current values of some secrets. Raises Unavailable."""
        if names := self._wanted_secrets.intersection(request.names):
            try:
                async with asyncio.timeout(request.timeout_seconds):
                    await self._secrets.refresh(names)
                    await self._confirm(0, {})
            except TimeoutError:
                raise Unavailable(f"gateway {self._name}", "it has not loaded the secrets in time") from None

    async def await_denials(self, request: AwaitDenials) -> str:
        """Wait until the replicas enforce a revision's denials. Return the obstacle, if any."""
        self._denials.require(request.revision)
        if await finishes_within(
            min(request.timeout_seconds, MAX_WAIT_SECONDS), self._confirm_denials(request.revision)
        ):
            return ""
        replicas = (each.describe() for each in self.links.values() if not each.is_down)
        late = (f"its replica {each.pod} lacks the change: {each.obstacle}" for each in replicas if each.obstacle)
        return f"gateway {self._name}: {self._denials.problem or next(late, 'it is still loading the change')}"

    async def await_client(self, pod: AwaitAddresses) -> None:
        """Wait until the replicas deny a new pod what they must. The caller must set a timeout."""
        denials = self._denials
        await self._wait_while_serving(lambda: denials.require(pod.revision))
        if pod.identity in denials.clients.group_of:
            await self._wait_while_serving(lambda: {*map(denials.clients.identity_at, pod.addresses)} <= {pod.identity})
            await self._confirm_denials(pod.revision)

    async def _confirm_denials(self, revision: int) -> None:
        denials, feed = self._denials, self._feed
        await self._wait_while_serving(
            lambda: denials.require(revision) and not (denials.clients.changes or feed.lacks_denials)
        )
        numbers = {link: link.probe() for link in self.links.values()}
        await self._progressed.wait_until(
            lambda: all(link.is_down or link.serves(numbers.get(link, 0)) for link in self.links.values())
        )

    async def _wait_while_serving(self, is_done: Callable[[], bool]) -> None:
        await self._progressed.wait_until(lambda: is_done() or all(each.is_down for each in self.links.values()))

    async def _confirm(self, sequence: int, numbers: dict[ReplicaLink, int]) -> None:
        """Wait until the replicas confirm an update with all that the agent knows now."""
        begun, feed = self._begun_rounds, self._feed
        self._wakeup.set()
        await self._progressed.wait_until(
            lambda: not self.links or (self._settled_round > begun and feed.sequence >= sequence)
        )
        numbers.update({link: link.probe() for link in self.links.values()})
        await self._progressed.wait_until(
            lambda: all(link.has_left or link.serves(numbers.get(link, 0)) for link in self.links.values())
        )

    async def run(self) -> None:
        """Keep the feed up to date until cancelled."""
        balancer = self._sources.balancer
        balancer.directory.service_changed.subscribe(self._on_service)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._secrets.run())
                group.create_task(self._denials.run())
                await balancer.wait_tables()  # before that, a Service would seem to be deleted
                while True:
                    await self._advance()
                    seconds = self._feed.deadline and self._feed.deadline - time.monotonic()
                    await self._wakeup.wait(CATCH_UP_SECONDS if self._lacks_nodes else seconds)
        finally:
            balancer.directory.service_changed.unsubscribe(self._on_service)
            for task in self._tasks.values():
                task.cancel()
            self._secrets.set_wanted(())

    @property
    def _lacks_nodes(self) -> bool:
        return self._feed.lacks_denials and self._denials.revision > 0

    async def _advance(self) -> None:
        self._begun_rounds += 1
        table = self._sources.table
        if self._touched:
            await finishes_within(CATCH_UP_SECONDS, self._sources.balancer.wait_tables())
        if table.shard_complete(self.shard) and not table.has_unread(self.shard):
            rows, touched, self._touched = table.rows(self.shard), self._touched, set()
            parts = {key.name: rows.get(key) for key in touched if key.gateway == self._name}
            await run_sliced(self._feed.put_parts(parts, table.sequence(self.shard)))
            self._denials.set_backends(self._feed.backends)
            if history_of(sequence := table.sequence(self.shard)) > self._denials.history:
                self._denials.require(sequence)  # a rebuilt etcd lacks the backends, and so admits no client
        if self._denials.revision or self._denials.problem:
            await self._advance_feed()
        # The replicas of a deleted gateway drain with their last keys. New ones are refused.
        if (wanted := self._feed.secrets if self._feed.exists else set()) != self._wanted_secrets:
            self._wanted_secrets = set(wanted)
            self._secrets.set_wanted(SecretRef(*name.partition("/")[::2]) for name in self._wanted_secrets)
        if self._denials.problem or not self._unchecked:
            self._settled_round = self._begun_rounds
        self._progressed.notify()

    async def _advance_feed(self) -> None:
        feed, had_denials = self._feed, self._denials.revision > 0
        self._changed_at = {name: at for name, at in self._changed_at.items() if name in self._unchecked}
        while self._unchecked:
            feed.touch_service(self._unchecked.pop())
        before = feed.lacks_denials, feed.absent_networks

        def advance() -> Steps[None]:
            yield from feed.advance(time.monotonic(), self._denials.clients.changes)
            self._find_gaps(had_denials)  # before a link can send the changes

        await run_sliced(advance())
        if before != (feed.lacks_denials, feed.absent_networks):
            feed.changed.emit(())
        self._denials.set_backends(feed.backends)

    def _find_gaps(self, has_denials: bool) -> None:
        """Tell the replicas which denials to keep. A rebuilt etcd lacks absent nodes' pods."""
        feed, denials, nodes = self._feed, self._denials, self._sources.nodes
        feed.lacks_denials = not has_denials
        if denials.history:
            sequence, rows = nodes.sequence(ONE_SHARD), nodes.rows(ONE_SHARD).values()
            feed.lacks_denials |= history_of(sequence) < denials.history
            absent = {cidr for row in rows if row.is_absent for cidr in row.pod_cidrs}
            if not (absent.issuperset(feed.absent_networks) or denials.require(sequence)):
                absent.update(feed.absent_networks)
            feed.absent_networks = tuple(sorted(absent))

    def _look_up(self, key: EntryKey) -> object:
        if key[0] == EntryKind.SECRET:
            if (items := self._secrets.get(key[1])) is None:
                raise NotKnown
            return items or None
        service, port, is_udp = split_backends_name(key[1])
        directory, here = self._sources.balancer.directory, self._sources.balancer.place
        if key not in self._feed.entries and (service in directory.changed or service in directory.torn):
            raise NotKnown
        view = directory.views.get(service)
        targets = select_targets(view, port, is_udp=is_udp, here=here, families=self._families) if view else None
        # Without any denials in the agent, the replica refuses a Service that is new to it.
        return self._omit_unchecked(key, service, targets) if targets and self._denials.revision else targets

    def _omit_unchecked(self, key: EntryKey, service: str, targets: list[Target]) -> list[Target]:
        """Leave out new backends until the denials are no older than they are.

        Without the policy component, only a Service that is new to the gateway has to wait.
        """
        denials, sent = self._denials, self._feed.entries.get(key)
        old = {(each.address, each.port) for each in _decode_targets(sent)} if sent else set()
        if len(checked := [each for each in targets if (each.address, each.port) in old]) == len(targets):
            return targets
        revision = self._changed_at.setdefault(service, self._sources.balancer.sequence_of(service))
        if (denials.require(revision) or denials.problem) and key[1] in denials.covered:
            return targets
        self._unchecked.add(service)
        if not sent:
            raise NotKnown
        return checked

    def _on_service(self, name: str, *_views: object) -> None:
        if self._feed.touch_service(name):
            self._changed_at.pop(name, None)
            self._wakeup.set()

    def _on_secrets(self) -> None:
        self._feed.touch_secrets()
        self._wakeup.set()


def select_targets(
    view: ServiceView, port: int, *, is_udp: bool, here: Place, families: Container[int]
) -> list[Target] | None:
    """Return the backends of a Service port in a stable order, or None if there is no such port.

    Traffic policies do not apply, because they concern the Service's own addresses.

    Args:
        families: The IP versions of the replica's addresses.
    """
    wanted = port, IPPROTO_UDP if is_udp else IPPROTO_TCP
    index = next((at for at, each in enumerate(view.service.ports) if (each.port, each.protocol) == wanted), None)
    if index is None:
        return None
    reachable = {
        (key.address.encode(), key.ports[index]): backend
        for key, backend in view.backends.items()
        if key.ports[index] and (6 if ":" in key.address else 4) in families
    }
    eligible = eligible_backends(reachable, here, view.service.balancing, is_local=False).items()
    with_ipv4 = {(each.cluster, each.pod) for (address, _), each in eligible if each.pod and b":" not in address}
    return sorted(
        Target(address.decode(), number, each.weight)
        for (address, number), each in eligible
        if b":" not in address or (each.cluster, each.pod) not in with_ipv4
    )
