"""Sends requests to a cluster's components and agents over NATS, and reads their state tables."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout, call_replicas
from cilia.client.reporter import LogReporter, Reporter
from cilia.contracts.agent import EndpointReference
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.flow_events import FlowBatch, ObserveFlows
from cilia.contracts.identity_service import IDENTITY_LOCATE, EndpointSearch, LocatePods, PodsLocated
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import cluster_of, endpoint_name
from cilia.contracts.messages import Message
from cilia.contracts.names import is_label
from cilia.contracts.principals import ANONYMOUS
from cilia.contracts.tables import ENDPOINTS, NODES, STALE_NODES, Endpoint, Node, Staleness, Table, with_agents
from cilia.flows.relay.live import in_background, observe
from cilia.runtime.errors import BadInput, Failure, NoResponders, Refused, Unavailable, Unknown
from cilia.table.subscriber import ALL, TableSubscriber
from cilia.table.wire import BLOCK_ROWS

if TYPE_CHECKING:  # cilia.bus must import nats first, to leave out aiohttp
    from nats.aio.msg import Msg

K = TypeVar("K")
V = TypeVar("V")
READ_SECONDS = 5.0
WATCH_SECONDS = 0.5
"""Interval at which a live stream checks its connection."""
LOOKUP_SECONDS = 2.0
"""Timeout for optional lookups, without which the caller can continue."""
CHANGE_SECONDS = 60.0
"""Timeout for a policy change. Parsing thousands of policies takes seconds, or more under load."""
RETURN_SECONDS: Final = 5.0
"""Time that a change waits for an absent component. It exceeds the longest pause between two
attempts to reconnect."""
_RESEND_SECONDS: Final = 0.25
MAX_READ_PERIODS: Final = 24
MAX_SUGGESTED: Final = 5000
"""Maximum number of endpoints that are read to suggest a correction for a misspelt name."""
_MAX_PENDING: Final = 64
"""Size of the queue of :meth:`Session.listen`. The NATS client buffers more, and then drops."""


def choose_endpoint(endpoints: Sequence[Endpoint], name: str) -> Endpoint:
    """Return the endpoint called ``namespace/name``, ``node/id``, or ``name`` in ``default``.

    The name of a remote endpoint starts with ``cluster/``. A container on several Docker networks
    has equivalent endpoints, of which the first is returned.

    Raises:
        Unknown, BadInput: No endpoint matches, or several do.
    """
    scope, _, own = name.rpartition("/")
    wanted = f"{scope or 'default'}/{own}"
    found = [each for each in endpoints if wanted in (endpoint_name(each), f"{each.node}/{each.id}")]
    if not found:
        raise Unknown("endpoint", name.removeprefix("default/"), map(endpoint_name, endpoints))
    if len({(each.node, each.identity, each.name) for each in found}) > 1:
        raise BadInput(name, f"ambiguous name; use one of: {', '.join(f'{one.node}/{one.id}' for one in found)}")
    return found[0]


async def lookup_or_warn(warn: Callable[[str], None], what: str, asking: Awaitable[V]) -> V | None:
    """Await an optional lookup. If it fails or is slow, warn and return None."""
    try:
        async with asyncio.timeout(LOOKUP_SECONDS):
            return await asking
    except (TimeoutError, Unavailable, Refused) as error:
        warn(f"failed to look up {what}: {str(error) or f'no response within {LOOKUP_SECONDS:g} s'}")
        return None


class Session:
    """A connection to a cluster's components and agents.

    Args:
        person: The user's name, which is recorded as the author of changes.
        credentials: The directory with the user's TLS credentials, if any.
        reporter: Receives progress notes and warnings. By default, they go to the log.
    """

    def __init__(
        self,
        bus: Bus,
        cluster: str,
        person: str = ANONYMOUS,
        credentials: Path | None = None,
        *,
        reporter: Reporter | None = None,
    ) -> None:
        self.bus = bus
        self.cluster = cluster
        self.person = person
        self.credentials = credentials
        self.reporter = reporter or LogReporter()
        if reporter:
            bus.on_ignored = reporter.warn
        self._endpoint_count = 0

    async def request(self, service: str, call: str, message: Message, reply: type[R], *, timeout: float = 10.0) -> R:
        """Send a request by its name. :meth:`call` is the typed form."""
        with self.reporter.waiting(f"waiting for the {service} component"):
            return await self.bus.request(self.bus.subjects.request(service, call), message, reply, timeout=timeout)

    async def call(self, call: Call[Q, R], message: Q, *, timeout: float = 10.0) -> R:
        """Send a request to any replica of a component."""
        return await self.request(call.component, call.name, message, call.reply, timeout=timeout)

    async def try_lookup(self, what: str, asking: Awaitable[V]) -> V | None:
        """Await an optional lookup. If it fails or is slow, warn the reporter and return None."""
        return await lookup_or_warn(self.reporter.warn, what, asking)

    async def change(self, call: Call[Q, R], message: Q) -> R:
        """Send a change of stored objects, which may take long.

        A component that restarts or reconnects to NATS gets :data:`RETURN_SECONDS` to return. A
        request without a responder was not delivered, so it is safe to send again.
        """
        for _ in range(round(RETURN_SECONDS / _RESEND_SECONDS)):
            with suppress(NoResponders):
                return await self.call(call, message, timeout=CHANGE_SECONDS)
            await asyncio.sleep(_RESEND_SECONDS)
        return await self.call(call, message, timeout=CHANGE_SECONDS)

    async def call_node(self, node: NodeName, call: Call[Q, R], message: Q, timeout: float = 15.0) -> R:
        """Send a request to a node's agent."""
        with self.reporter.waiting(f"waiting for {node}"):
            return await self.bus.call_node(node, call, message, timeout=timeout)

    async def call_named_node(self, name: str, call: Call[Q, R], message: Q) -> R:
        """Send a request to the agent of a node whose name comes from the user and may be wrong.

        Raises:
            Unknown: There is no such node.
            Refused, Unavailable: The agent refuses the request, or does not respond.
        """
        if not is_label(name):
            raise Unknown("node", name)
        try:
            return await self.call_node(NodeName(name), call, message)
        except Unavailable:
            await self.require_nodes([name])
            raise

    async def require_nodes(self, names: Iterable[str]) -> None:
        """Check that the nodes exist. The check is skipped if ipam does not respond.

        Raises:
            Unknown: A node does not exist.
        """
        with suppress(Unavailable):
            known = await self.read(NODES, LOOKUP_SECONDS)
            for name in names:
                if name not in known:
                    raise Unknown("node", name, known) from None

    async def call_nodes(
        self, nodes: Iterable[NodeName], call: Call[Q, R], message: Q, timeout: float
    ) -> dict[NodeName, R | Failure]:
        """Send a request to several agents concurrently, and return each response or failure."""
        with self.reporter.waiting("waiting for the agents"):
            return await Fanout(self.bus, call, message).gather(nodes, timeout)

    async def call_replicas(
        self,
        call: Call[Q, R],
        message: Q,
        *,
        are_all: Callable[[Sequence[R]], bool] | None = None,
        timeout: float = READ_SECONDS,
    ) -> list[R]:
        """Send a request to all replicas of a component, and return their responses."""
        return await call_replicas(self.bus, call, message, are_all=are_all, timeout=timeout)

    async def listen(self, subject: str, kind: type[R]) -> AsyncIterator[R]:
        """Yield the messages on a NATS subject as they are published."""
        arrived: asyncio.Queue[R] = asyncio.Queue(_MAX_PENDING)
        read = msgspec.json.Decoder(kind).decode

        async def deliver(message: "Msg") -> None:
            found = read(message.data)
            if "*" in subject and getattr(found, "node", None) not in message.subject.split("."):
                return  # a node must not publish in the name of another node
            await arrived.put(found)

        await self.bus.subscribe(subject, deliver)
        await self.bus.flush()
        self.reporter.listening()
        async with in_background(self.watch_bus()):
            while True:
                yield await arrived.get()

    async def watch_bus(self, outcome: str = "events during the outage were not shown") -> None:
        """Report each loss and recovery of the NATS connection, until cancelled."""
        self.bus.on_reconnect(lambda: self.reporter.inform(f"reconnected to the bus; {outcome}"))
        was_connected = True
        while True:
            await asyncio.sleep(WATCH_SECONDS)
            if was_connected and not self.bus.connected:
                self.reporter.warn("lost the connection to the bus (NATS): nothing is shown until it is restored")
            was_connected = self.bus.connected

    async def observe(
        self, wanted: ObserveFlows, listening: Callable[[], Awaitable[None]] | None = None
    ) -> AsyncIterator[FlowBatch]:
        """Yield batches of live flows that match the filters, which the nodes apply.

        The more nodes send flows, the lower the rate of each node.

        Args:
            listening: Awaited once the stream has started, instead of notifying the reporter.
        """
        async with observe(self.bus, wanted) as backlog, in_background(self.watch_bus()):
            await self.bus.flush()
            if listening:
                await listening()
            else:
                self.reporter.listening()
            while True:
                if (batch := await backlog.get()) is not None:
                    yield batch

    async def read(
        self, table: Table[K, V], timeout: float = READ_SECONDS, *, shards: Collection[str] = ()
    ) -> dict[K, V]:
        """Return a snapshot of a table, or of some of its shards.

        Raises:
            Unavailable: The component that publishes the table does not respond.
        """
        subscriber = TableSubscriber(self.bus, table, shards or ALL, clock=asyncio.get_running_loop().time)
        running = asyncio.create_task(subscriber.run(), name=f"read {table.name}")
        try:
            with self.reporter.waiting(f"waiting for the {table.name} table"):
                await _wait_for_snapshot(subscriber, timeout)
        except TimeoutError:
            raise Unavailable(table.owner, f"failed to read the {table.name} table within {timeout:g} s") from None
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
        return {key: row for shard in subscriber.shards for key, row in subscriber.rows(shard).items()}

    async def nodes(self) -> list[Node]:
        """Return all nodes, sorted by name."""
        return sorted((await self.read(NODES)).values(), key=lambda node: node.name)

    async def agents(self, timeout: float = READ_SECONDS) -> dict[NodeName, Node]:
        """Return the nodes that have an agent, in the order of their names."""
        return with_agents(await self.read(NODES, timeout))

    async def stale_nodes(self) -> dict[NodeName, Staleness]:
        """Return the nodes whose agents have stopped sending heartbeats."""
        return await self.read(STALE_NODES)

    async def endpoints(
        self, *, of_mesh: bool = False, node: str | None = None, namespace: str | None = None, prefix: str = ""
    ) -> list[Endpoint]:
        """Return the cluster's endpoints, sorted by namespace and name.

        Without a node or a namespace, this reads the whole table.

        Args:
            of_mesh: Append the endpoints of remote clusters, whose agents cannot be queried.
            prefix: Prefix of the name of the pod or of its owner, within ``namespace``.
        """
        if node is not None and not all(map(is_label, node.split("/"))):
            return []
        search = None if namespace is None else EndpointSearch(namespace, prefix)
        found = await self._search_pods(search) if search and not node else None
        if found is None:
            table = await self.read(ENDPOINTS, shards=[node] if node else ())
            found = [row for row in table.values() if search is None or search.matches(row)]
        rows = (row for row in found if of_mesh or not cluster_of(row.node))
        return sorted(rows, key=lambda row: (cluster_of(row.node), row.namespace, row.name, row.node))

    async def endpoints_in(self, namespaces: Collection[str]) -> list[Endpoint]:
        """Return the endpoints of any cluster in some namespaces; reads the table at most once."""
        rows: list[Endpoint] = []
        for namespace in namespaces:
            if (found := await self._search_pods(EndpointSearch(namespace, ""))) is None:
                return [row for row in (await self.read(ENDPOINTS)).values() if row.namespace in namespaces]
            rows += found
        return rows

    async def _search_pods(self, search: EndpointSearch) -> list[Endpoint] | None:
        """Return all pages of a search; None if the table must be read instead."""
        found: list[Endpoint] = []
        while (page := await self._locate_pods(LocatePods((), search))) and page.total is not None:
            found += page.endpoints
            self._endpoint_count = page.total
            if not page.has_more:
                return found
            search = msgspec.structs.replace(search, after=(found[-1].node, found[-1].id))
        return None

    async def _locate_pods(self, request: LocatePods) -> PodsLocated | None:
        try:
            return await self.call(IDENTITY_LOCATE, request, timeout=LOOKUP_SECONDS)
        except Unavailable:  # a read of the table retries, also with other replicas
            return None

    async def endpoints_at(self, addresses: Collection[str]) -> list[Endpoint]:
        """Return the local and remote endpoints that have any of the addresses."""
        if located := await self._locate_pods(LocatePods(tuple(addresses))):
            return list(located.endpoints)
        return [row for row in await self.endpoints(of_mesh=True) if row.ipv4 in addresses or row.ipv6 in addresses]

    async def suggestible_endpoints(self, *, of_mesh: bool = False) -> list[Endpoint]:
        """Return the candidates for a spelling suggestion; an empty list in a large cluster."""
        return await self.endpoints(of_mesh=of_mesh) if self._endpoint_count <= MAX_SUGGESTED else []

    async def endpoint(self, name: str, *, of_mesh: bool = False) -> Endpoint:
        """Find an endpoint as :func:`choose_endpoint` does."""
        scope, _, own = name.rpartition("/")
        rows = await self.endpoints(of_mesh=of_mesh, namespace=scope.rpartition("/")[2] or "default", prefix=own)
        if own.isdecimal():
            rows = list(dict.fromkeys(rows + await self.endpoints(of_mesh=of_mesh, node=scope or "default")))
        try:
            return choose_endpoint(rows, name)
        except Unknown:
            return choose_endpoint(await self.suggestible_endpoints(of_mesh=of_mesh) or rows, name)

    async def find_endpoint(self, name: str) -> tuple[NodeName, EndpointReference]:
        """Return the node of a named endpoint, and the reference that its agent accepts."""
        endpoint = await self.endpoint(name)
        return endpoint.node, EndpointReference(id=endpoint.id)


async def _wait_for_snapshot(subscriber: TableSubscriber[K, V], timeout: float) -> None:
    """Wait for a table. The timeout begins again while the rows of a large one keep arriving."""
    for _ in range(MAX_READ_PERIODS):
        received = subscriber.counters.rows
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await subscriber.wait_complete()
            return
        if subscriber.counters.rows - received < BLOCK_ROWS:
            break
    raise TimeoutError
