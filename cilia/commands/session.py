"""A command's connection to its target cluster."""

import argparse
import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from cilia.bus import Bus, BusConfig, connect_bus
from cilia.bus.payload import read_reply
from cilia.commands.kubernetes.choice import cluster_named, is_kubernetes
from cilia.commands.output import note, note_if_slow, warn
from cilia.contracts.agent import EndpointReference
from cilia.contracts.flow_events import FlowBatch, ObserveFlows
from cilia.contracts.identity_service import EndpointSearch, LocatePods, PodsLocated
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import cluster_of, endpoint_name
from cilia.contracts.messages import Message
from cilia.contracts.names import is_label
from cilia.contracts.policies import PoliciesChanged
from cilia.contracts.principals import ANONYMOUS
from cilia.contracts.tables import ENDPOINTS, NODES, STALE_NODES, Endpoint, Node, Staleness, Table
from cilia.errors import BadInput, Failure, NoResponders, Refused, Unavailable, Unknown
from cilia.localcluster.discovery import find_cluster
from cilia.net.identify import identify
from cilia.net.netns import enter
from cilia.relay.live import meanwhile, observe
from cilia.rpc.fanout import Fanout
from cilia.table.subscriber import ALL, TableSubscriber
from cilia.table.wire import BLOCK_ROWS

if TYPE_CHECKING:  # cilia.bus must import nats first, to leave out aiohttp
    from nats.aio.msg import Msg

K = TypeVar("K")
V = TypeVar("V")
R = TypeVar("R")

CONNECT_SECONDS = 3.0
READ_SECONDS = 5.0
SILENCE_SECONDS = 0.5
"""Time after an answer of a replica in which the next one's comes."""
GLANCE_SECONDS = 2.0
"""Time for an answer that a command can do without."""
LAST_SECONDS = 0.02
"""Time for further answers of replicas once all have come that were expected."""
CHANGE_SECONDS = 60.0
"""Time for a change of policies: some thousand take seconds to read, more on a busy machine."""
MAX_READ_PERIODS: Final = 24
MAX_SUGGESTED: Final = 5000
"""Number of endpoints up to which all are read, to suggest a name for a misspelt one."""
_PENDING: Final = 64
"""Messages that may wait to be printed; the bus keeps the next ones, and drops them at last."""


async def note_listening() -> None:
    """Print that what happens from now on is shown."""
    note("listening; press Ctrl-C to stop")


async def if_known(what: str, asking: Awaitable[R]) -> R | None:
    """Return an answer that a command can do without; if none comes soon, None and a warning."""
    try:
        async with asyncio.timeout(GLANCE_SECONDS):
            return await asking
    except (TimeoutError, Unavailable, Refused) as error:
        warn(f"failed to look up {what}: {str(error) or f'no response within {GLANCE_SECONDS:g} s'}")
        return None


def choose_endpoint(endpoints: Sequence[Endpoint], name: str) -> Endpoint:
    """Return the endpoint of a name: ``namespace/name``, ``name`` (in default) or ``node/id``;
    a remote cluster's has that cluster in front.

    Raises:
        Unknown, BadInput: There is none, or more than one.
    """
    scope, _, own = name.rpartition("/")
    wanted = f"{scope or 'default'}/{own}"
    found = [each for each in endpoints if wanted in (endpoint_name(each), f"{each.node}/{each.id}")]
    if not found:
        raise Unknown("endpoint", name.removeprefix("default/"), map(endpoint_name, endpoints))
    if len(found) > 1:
        raise BadInput(name, f"ambiguous name; use one of: {', '.join(f'{one.node}/{one.id}' for one in found)}")
    return found[0]


class Session:
    """A connection to a cluster, for one command; ``person`` runs it, by ``credentials``."""

    def __init__(self, bus: Bus, cluster: str, person: str = ANONYMOUS, credentials: Path | None = None) -> None:
        self.bus = bus
        self.cluster = cluster
        self.person = person
        self.credentials = credentials
        self._endpoint_count = 0

    async def request(self, service: str, call: str, message: Message, reply: type[R], *, timeout: float = 10.0) -> R:
        """Ask any replica of a service."""
        with note_if_slow(f"waiting for the {service} component"):
            return await self.bus.request(self.bus.subjects.request(service, call), message, reply, timeout=timeout)

    async def change(self, call: str, message: Message) -> PoliciesChanged:
        """Ask the policy service to ``apply``, ``sync``, ``delete`` or ``rollback`` policies."""
        return await self.request("policy", call, message, PoliciesChanged, timeout=CHANGE_SECONDS)

    async def ask_node(self, node: NodeName, call: str, message: Message, reply: type[R], timeout: float = 15.0) -> R:
        """Ask a node's agent."""
        with note_if_slow(f"waiting for {node}"):
            return await self.bus.request(self.bus.subjects.node(node, call), message, reply, timeout=timeout)

    async def ask_named_node(self, name: str, call: str, message: Message, reply: type[R]) -> R:
        """Ask the agent of a node that a person has named.

        Raises:
            Unknown: There is no such node.
            Refused, Unavailable: Its agent says no, or nothing.
        """
        if not is_label(name):
            raise Unknown("node", name)
        try:
            return await self.ask_node(NodeName(name), call, message, reply)
        except Unavailable:
            await self.require_nodes([name])
            raise

    async def require_nodes(self, names: Iterable[str]) -> None:
        """Refuse names that no node has, if ipam tells which there are.

        Raises:
            Unknown: Names the first.
        """
        with suppress(Unavailable):
            known = await self.read(NODES, GLANCE_SECONDS)
            for name in names:
                if name not in known:
                    raise Unknown("node", name, known) from None

    async def ask_nodes(
        self, nodes: Iterable[NodeName], call: str, message: Message, reply: type[R], timeout: float
    ) -> dict[NodeName, R | Failure]:
        """Ask agents side by side; return the answer of each, or why there is none."""
        with note_if_slow("waiting for the agents"):
            return await Fanout(self.bus, call, message, reply).ask(nodes, timeout)

    async def ask_replicas(
        self,
        service: str,
        call: str,
        message: Message,
        reply: type[R],
        *,
        are_all: Callable[[Sequence[R]], bool] | None = None,
        timeout: float = READ_SECONDS,
    ) -> list[R]:
        """Ask every replica of a service for itself.

        Args:
            are_all: Tells whether no answer is missing; without it, the last is followed by
                silence.

        Raises:
            Refused: One refuses.
            Unavailable: None answers.
        """
        answers: asyncio.Queue[bytes] = asyncio.Queue()

        async def deliver(message: "Msg") -> None:
            answers.put_nowait(message.data)

        def patience() -> float:
            if not found:
                return timeout
            return SILENCE_SECONDS if are_all is None else LAST_SECONDS if are_all(found) else timeout / 2

        inbox, found = self.bus.new_inbox(), list[R]()
        subscription = await self.bus.subscribe(inbox, deliver)
        try:
            await self.bus.publish(self.bus.subjects.request(service, call), msgspec.json.encode(message), reply=inbox)
            while True:
                async with asyncio.timeout(patience()):
                    answer = await answers.get()
                if not answer:
                    raise NoResponders(service, call)
                found.append(read_reply(answer, reply, service=service, call=call))
        except TimeoutError:
            if not found:
                raise Unavailable(service, f"no answer to {call!r} within {timeout:g} s") from None
        finally:
            await self.bus.unsubscribe(subscription)
        return found

    async def listen(self, subject: str, kind: type[R]) -> AsyncIterator[R]:
        """Yield the messages on a subject as they are published, until the caller has enough."""
        arrived: asyncio.Queue[R] = asyncio.Queue(_PENDING)
        read = msgspec.json.Decoder(kind).decode

        async def deliver(message: "Msg") -> None:
            found = read(message.data)
            if "*" in subject and getattr(found, "node", None) not in message.subject.split("."):
                return  # a node that speaks for another
            await arrived.put(found)

        await self.bus.subscribe(subject, deliver)
        await self.bus.flush()
        await note_listening()
        async with meanwhile(self.watch_bus()):
            while True:
                yield await arrived.get()

    async def watch_bus(self, outcome: str = "events during the outage were not shown") -> None:
        """Tell people when the bus goes and returns, until cancelled."""
        self.bus.on_reconnect(lambda: note(f"reconnected to the bus; {outcome}"))
        was_connected = True
        while True:
            await asyncio.sleep(SILENCE_SECONDS)
            if was_connected and not self.bus.connected:
                warn("lost the connection to the bus: nothing is shown until it is restored")
            was_connected = self.bus.connected

    async def observe(
        self, wanted: ObserveFlows, listening: Callable[[], Awaitable[None]] = note_listening
    ) -> AsyncIterator[FlowBatch]:
        """Yield batches of the flows that are wanted, at their nodes and as they happen, until the
        caller has enough.

        The more nodes send some, the fewer each may send.
        """
        async with observe(self.bus, wanted) as backlog, meanwhile(self.watch_bus()):
            await self.bus.flush()
            await listening()
            while True:
                if (batch := await backlog.get()) is not None:
                    yield batch

    async def read(
        self, table: Table[K, V], timeout: float = READ_SECONDS, *, shards: Collection[str] = ()
    ) -> dict[K, V]:
        """Return a table, or some of its shards, as it is now.

        Raises:
            Unavailable: Its owner doesn't answer.
        """
        subscriber = TableSubscriber(self.bus, table, shards or ALL, clock=asyncio.get_running_loop().time)
        running = asyncio.create_task(subscriber.run(), name=f"read {table.name}")
        try:
            with note_if_slow(f"waiting for the {table.name} table"):
                await _wait_for_snapshot(subscriber, timeout)
        except TimeoutError:
            raise Unavailable(table.owner, f"no snapshot of {table.name} within {timeout:g} s") from None
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
        return {key: row for shard in subscriber.shards for key, row in subscriber.rows(shard).items()}

    async def nodes(self) -> list[Node]:
        """Return all nodes, by name."""
        return sorted((await self.read(NODES)).values(), key=lambda node: node.name)

    async def stale_nodes(self) -> dict[NodeName, Staleness]:
        """Return the nodes whose agents are silent."""
        return await self.read(STALE_NODES)

    async def endpoints(
        self, *, of_mesh: bool = False, node: str | None = None, namespace: str | None = None, prefix: str = ""
    ) -> list[Endpoint]:
        """Return this cluster's endpoints, by namespace and name. Without a node or a namespace,
        this reads the whole table.

        Args:
            of_mesh: Those of remote clusters follow; their nodes are no agents that can be asked.
            prefix: Beginning of the name of the pod or of its owner, within ``namespace``.
        """
        if node is not None and not all(map(is_label, node.split("/"))):
            return []
        search = None if namespace is None else EndpointSearch(namespace, prefix)
        found = await self._search(search) if search and not node else None
        if found is None:
            table = await self.read(ENDPOINTS, shards=[node] if node else ())
            found = [row for row in table.values() if search is None or search.matches(row)]
        rows = (row for row in found if of_mesh or not cluster_of(row.node))
        return sorted(rows, key=lambda row: (cluster_of(row.node), row.namespace, row.name, row.node))

    async def endpoints_in(self, namespaces: Collection[str]) -> list[Endpoint]:
        """Return the endpoints of any cluster in some namespaces; reads the table at most once."""
        rows: list[Endpoint] = []
        for namespace in namespaces:
            if (found := await self._search(EndpointSearch(namespace, ""))) is None:
                return [row for row in (await self.read(ENDPOINTS)).values() if row.namespace in namespaces]
            rows += found
        return rows

    async def _search(self, search: EndpointSearch) -> list[Endpoint] | None:
        """Return all pages of a search; None if the table must be read instead."""
        found: list[Endpoint] = []
        while (page := await self._locate(LocatePods((), search))) and page.total is not None:
            found += page.endpoints
            self._endpoint_count = page.total
            if not page.has_more:
                return found
            search = msgspec.structs.replace(search, after=(found[-1].node, found[-1].id))
        return None

    async def _locate(self, request: LocatePods) -> PodsLocated | None:
        try:
            return await self.request("identity", "locate", request, PodsLocated, timeout=GLANCE_SECONDS)
        except Unavailable:  # a read of the table retries, also with other replicas
            return None

    async def endpoints_at(self, addresses: Collection[str]) -> list[Endpoint]:
        """Return the endpoints of any cluster that have one of some addresses."""
        if located := await self._locate(LocatePods(tuple(addresses))):
            return list(located.endpoints)
        return [row for row in await self.endpoints(of_mesh=True) if row.ipv4 in addresses or row.ipv6 in addresses]

    async def suggestible_endpoints(self, *, of_mesh: bool = False) -> list[Endpoint]:
        """Return the endpoints to suggest after a search found none; none in a large cluster."""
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


def from_environment(arguments: argparse.Namespace, variable: str) -> str | None:
    """Return a variable, unless the arguments are those of another cluster (:mod:`.contexts`)."""
    return None if getattr(arguments, "is_other", False) else os.environ.get(variable)


def _with_tls_files(arguments: argparse.Namespace, config: BusConfig) -> BusConfig:
    """Add the TLS files that ``CILIA_NATS_CA_FILE`` and its siblings name."""
    names = ("ca_file", "certificate_file", "key_file")
    files = {name: from_environment(arguments, f"CILIA_NATS_{name.upper()}") or "" for name in names}
    return msgspec.structs.replace(config, **files)


@asynccontextmanager
async def open_session(arguments: argparse.Namespace) -> AsyncIterator[Session]:
    """Connect to the cluster that the arguments mean: ``--nats URL`` anywhere, ``--cluster k8s``
    the one of kubectl, or a local one by name.
    """
    credentials = arguments.tls or from_environment(arguments, "CILIA_TLS")
    async with AsyncExitStack() as stack:
        if is_kubernetes(arguments):
            from cilia.commands.kubernetes.access import open_access  # no other cluster needs it

            cluster, urls, found = stack.enter_context(open_access(cluster_named(arguments)))
            urls, credentials = tuple(arguments.nats.split(",")) if arguments.nats else urls, credentials or found
        elif arguments.nats:
            cluster, urls = cluster_named(arguments) or "local", tuple(arguments.nats.split(","))
        else:
            local = find_cluster(arguments.cluster)
            enter(local.hub_path)
            cluster, urls, credentials = local.name, (local.nats,), credentials or local.credentials
        patience = getattr(arguments, "connect_seconds", CONNECT_SECONDS)
        config = BusConfig(urls=urls, tls=Path(credentials) if credentials else None, connect_seconds=patience)
        if config.tls is None:
            config = _with_tls_files(arguments, config)
        principal = identify(config.credentials)
        with note_if_slow(f"connecting to {', '.join(urls)}"):
            bus = await stack.enter_async_context(connect_bus(config, cluster=cluster, name=str(principal)))
        yield Session(bus, cluster, principal.name, config.tls)


def with_session(
    command: Callable[[argparse.Namespace, Session], Awaitable[int | None]],
) -> Callable[[argparse.Namespace], int]:
    """Make a command of a coroutine function that needs a session."""

    async def run(arguments: argparse.Namespace) -> int:
        async with open_session(arguments) as session:
            return await command(arguments, session) or 0

    return lambda arguments: asyncio.run(run(arguments))
