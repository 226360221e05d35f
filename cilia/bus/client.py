"""A NATS connection for publishing, subscribing and sending requests."""

import asyncio
import logging
import re
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Final

import msgspec
import nats.errors
from msgspec import NODEFAULT, Struct
from msgspec.structs import fields
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription

from cilia.bus.link import Link
from cilia.bus.payload import address, read_reply, require_fit, with_patience, with_trace
from cilia.bus.refusals import Refusals
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Message
from cilia.contracts.recovery import CHECKPOINT_HEADER, Checkpoint
from cilia.contracts.subjects import Subjects
from cilia.runtime.concurrency.cancellation import cancellable
from cilia.runtime.concurrency.deadline import check_deadline, seconds_left
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.errors import NoResponders, TooLarge, Unavailable

log = logging.getLogger(__name__)

Deliver = Callable[[Msg], Awaitable[None]]
_MAX_WARNINGS: Final = 256
_CONNECTION_ERRORS: Final = (nats.errors.Error, ConnectionError, RuntimeError)
"""Errors of a broken connection. uvloop raises RuntimeError if the connection has just closed."""
_UNUSED_QUEUE: Final = asyncio.Queue[Msg]()


@dataclass(slots=True)
class BusCounters:
    """Counters of the failures of one NATS connection."""

    disconnects: int = counter("connections to the bus that were lost")
    reconnects: int = counter("reconnections to the bus")
    slow_consumer_drops: int = counter("messages that the client library dropped because a subscription lagged")
    refusals: int = counter("publications and subscriptions that the bus did not permit")


class Bus:
    """A connection to the bus of one cluster. Made by :func:`connect_bus`."""

    checkpoint = Checkpoint()
    """The newest state that this client has seen. An agent sets it, and its requests carry it."""
    known_nodes = 0
    """Size of the cluster. An agent sets it, so that not all agents reconnect at once."""
    on_checkpoint: Callable[[Checkpoint], None] | None = None
    """Called with the checkpoint of each beacon that a table subscriber receives."""
    on_ignored: Callable[[str], None] | None = None
    """Receives a warning if a server ignored a field of a request. By default, it is logged."""
    is_withdrawn = False
    """This client has left its queue groups; see :meth:`set_withdrawn`."""
    _warnings: frozenset[str] = frozenset()

    def __init__(self, client: Link, subjects: Subjects) -> None:
        self._client = client
        self.subjects = subjects
        self.counters = BusCounters()
        self.refusals = Refusals()
        self._opened = asyncio.Event()  # the first connection has been made
        self._connected = asyncio.Event()
        self._lost = asyncio.Event()
        self._withdrawal = Broadcast()
        self._listeners: list[Callable[[], None]] = []
        self._logged_causes: deque[str] = deque(maxlen=8)
        """An outage is logged once for each cause, and not for each attempt."""

    @property
    def connected(self) -> bool:
        """Whether the connection is up."""
        return self._connected.is_set()

    @property
    def problem(self) -> str:
        """Why the connection is down; empty if it is up."""
        return "" if self.connected else self._with_causes("not connected to NATS")

    @property
    def announced_servers(self) -> list[str]:
        """The members of the NATS cluster that the last server announced, as ``host:port``."""
        return self._client.announced_servers()

    def _with_causes(self, text: str) -> str:
        return f"{text}: {self._client.causes}" if self._client.causes else text

    @property
    def server_version(self) -> tuple[int, int, int]:
        """Version of the nats-server at the other end."""
        version = self._client.connected_server_version
        return version.major, version.minor, version.patch

    async def wait_connected(self) -> None:
        """Wait until the connection is up."""
        await self._connected.wait()

    def on_reconnect(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` after each reconnection, because messages may have been missed."""
        self._listeners.append(listener)

    def new_inbox(self) -> str:
        """Return a fresh subject that only this client listens to."""
        return str(self._client.new_inbox())

    async def publish(
        self, subject: str, payload: bytes, *, headers: Mapping[str, str] | None = None, reply: str = ""
    ) -> None:
        """Publish a message with the current trace context. Delivery is not guaranteed.

        Raises:
            Unavailable: The client has not connected yet, or it is disconnected and its buffer is
                full, or the message is too large.
        """
        self._require_opened()
        carried = with_trace(self._with_checkpoint(headers) if reply else headers)
        try:
            self.check_size("the message", payload, carried)
            await cancellable(self._client.publish(subject, payload, reply=reply, headers=carried))
        except TooLarge as error:
            raise Unavailable("bus", f"failed to publish on {subject}: {error.problem.message}") from error
        except _CONNECTION_ERRORS as error:
            raise Unavailable("bus", f"failed to publish on {subject}: {str(error) or type(error).__name__}") from error

    def _with_checkpoint(self, headers: Mapping[str, str] | None) -> dict[str, str]:
        return dict(headers or {}) | ({CHECKPOINT_HEADER: str(self.checkpoint)} if self.checkpoint.revision else {})

    def check_size(self, what: str, payload: bytes, headers: Mapping[str, str] | None = None) -> None:
        """Check a message's size, because the server closes the connection if it is too large.

        Raises:
            TooLarge: The message, including its headers, exceeds the server's ``max_payload``.
        """
        require_fit(what, payload, headers, self._client.max_payload)

    async def subscribe(self, subject: str, deliver: Deliver, *, queue: str = "") -> Subscription:
        """Call ``deliver`` for each message. It must be quick, and leave slow work to a loop.

        This waits for the first connection. The subscription then survives reconnections. If
        ``deliver`` falls behind, nats-py drops the messages that exceed its queue limits.
        """
        await self._opened.wait()
        return await cancellable(self._client.subscribe(subject, queue=queue, cb=deliver))

    @asynccontextmanager
    async def subscribed(self, subject: str, deliver: Deliver) -> AsyncIterator[None]:
        """Like :meth:`subscribe`, but only for the duration of the block."""
        subscription = await self.subscribe(subject, deliver)
        try:
            yield
        finally:
            await self.unsubscribe(subscription)

    async def serve(self, subjects: Mapping[str, Deliver], *, queue: str) -> None:
        """Like :meth:`subscribe`, until cancelled. A queue group is left during a withdrawal."""

        def is_paused() -> bool:
            return bool(queue) and self.is_withdrawn

        while True:
            await self._withdrawal.wait_until(lambda: not is_paused())
            async with AsyncExitStack() as stack:
                for subject, deliver in subjects.items():
                    stack.push_async_callback(self.unsubscribe, await self.subscribe(subject, deliver, queue=queue))
                await self._withdrawal.wait_until(is_paused)

    def set_withdrawn(self, is_withdrawn: bool) -> None:
        """Leave or rejoin the queue groups of :meth:`serve`."""
        self.is_withdrawn = is_withdrawn
        self._withdrawal.notify()

    async def subscribe_inline(self, subject: str, deliver: Callable[[Msg], None]) -> Subscription:
        """Like :meth:`subscribe`, but cheaper. ``deliver`` must be quick and must not raise."""
        await self._opened.wait()
        return await cancellable(subscribe_inline(self._client, subject, deliver))

    async def may_subscribe(self, subject: str) -> bool:
        """Return True if the server permits a subscription. Waits until the server responds."""

        async def ignore(_: object) -> None: ...

        while True:
            await self.wait_connected()
            self.refusals.probes[subject.lower()] = True
            subscription = await self.subscribe(subject, ignore)
            try:
                await self.flush()
                return self.refusals.probes.pop(subject.lower())
            except Unavailable:
                await asyncio.sleep(1)
            finally:
                await self.unsubscribe(subscription)

    async def unsubscribe(self, subscription: Subscription) -> None:
        """End a subscription; harmless after the connection has closed."""
        try:
            await cancellable(subscription.unsubscribe())
        except _CONNECTION_ERRORS as error:
            log.debug("failed to unsubscribe: %s", error)

    async def flush(self, timeout: float = 5.0) -> None:
        """Wait until the server has received all messages sent so far.

        Raises:
            Unavailable: The connection is down or broke, or ``timeout`` seconds passed.
        """
        self._require_opened()
        if not self.connected:  # nats-py would report success without contacting the server
            raise Unavailable("bus", self._with_causes("the connection to NATS is down"))
        flush = asyncio.create_task(self._client.flush(timeout=86_400))
        lost = asyncio.create_task(self._lost.wait())
        flush.add_done_callback(_log_failure)
        try:
            await asyncio.wait((flush, lost), timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
        finally:
            lost.cancel()
            flush.cancel()
        if flush.done() and flush.exception() is None and self._client.is_connected:
            return
        timed_out = f"NATS did not confirm the sent messages within {timeout:g} s"
        raise Unavailable("bus", timed_out if self.connected else "the connection to NATS broke")

    async def call(self, call: Call[Q, R], request: Q, *, timeout: float = 5.0) -> R:
        """Call any replica of a component. Raises the same errors as :meth:`request`."""
        subject = self.subjects.request(call.component, call.name)
        return await self.request(subject, request, call.reply, timeout=timeout)

    async def call_node(self, node: NodeName, call: Call[Q, R], request: Q, *, timeout: float = 5.0) -> R:
        """Call a node's agent. Raises the same errors as :meth:`request`."""
        return await self.request(self.subjects.node(node, call.name), request, call.reply, timeout=timeout)

    async def request(self, subject: str, message: Message, reply_type: type[R], *, timeout: float = 5.0) -> R:
        """Send a request, and return the decoded response.

        Args:
            timeout: Seconds to wait. It is shortened to the deadline of the request that this task
                is serving, if there is one.

        Raises:
            Refused: The component responded with an error, or NATS does not permit the request.
            TooLarge: The request exceeds the message size limit of the bus.
            Unavailable: No process serves the call, or no response arrived in time.
        """
        self._require_opened()
        check_deadline()
        timeout = min(timeout, seconds_left())
        service, call = subject.split(".")[-2:]
        node = self.subjects.asked_node(subject)
        subject = address(subject, message)
        payload, headers = msgspec.json.encode(message), self._with_checkpoint(with_patience(timeout))
        self.check_size(f"the request {service}.{call}", payload, headers)
        try:
            async with self.refusals.heeded(subject):
                if node:
                    asking = self._client.ask_node(node, subject, payload, timeout=timeout, headers=headers)
                else:
                    asking = self._client.request(subject, payload, timeout=timeout, headers=headers)
                response = await cancellable(asking)
        except nats.errors.NoRespondersError as error:
            raise NoResponders(service, call) from error
        except nats.errors.TimeoutError as error:
            cause = f" ({self.problem})" if self.problem else ""
            raise Unavailable(service, f"no answer to {call!r} within {timeout:g} s{cause}") from error
        except _CONNECTION_ERRORS as error:
            raise Unavailable(
                "bus", f"failed to send {call!r} to {service}: {str(error) or type(error).__name__}"
            ) from error
        return self.read_reply(response.data, message, reply_type, service=service, call=call)

    def read_reply(self, payload: bytes, request: Message, reply_type: type[R], *, service: str, call: str) -> R:
        """Decode a response. Warn once about each field that the request set and a server ignored.

        Raises:
            Refused: The component responded with an error.
            Unavailable: The response is malformed or empty.
        """

        def warn(paths: tuple[str, ...]) -> None:
            for path in paths:
                what = f"the field {path!r} of the request {call!r}"
                if what not in self._warnings and len(self._warnings) < _MAX_WARNINGS and is_set(request, path):
                    self._warnings |= {what}
                    (self.on_ignored or log.warning)(f"{service} ignored {what}; it probably runs an older release")

        return read_reply(payload, reply_type, service=service, call=call, on_ignored=warn)

    def _require_opened(self) -> None:
        if not self._opened.is_set():
            raise Unavailable("bus", self._with_causes("not connected yet"))

    async def on_disconnect(self) -> None:
        """Record a lost connection. nats-py calls this, also after a deliberate close."""
        self.refusals.subscriptions.clear()  # the next server may permit them
        if self._connected.is_set():
            self.counters.disconnects += 1
            log.warning("lost the connection to the bus (NATS), will reconnect")
        self._connected.clear()
        self._lost.set()

    async def on_reconnected(self) -> None:
        """Record a reconnection, and notify the listeners. nats-py calls this."""
        self.counters.reconnects += 1
        log.info("reconnected to the bus (NATS)", extra={"url": self._client.connected_url.netloc.rpartition("@")[2]})
        self.on_connect()
        for listener in self._listeners:
            listener()

    def on_connect(self) -> None:
        """Record that the connection is up."""
        self._logged_causes.clear()
        self._lost.clear()
        self._opened.set()
        self._connected.set()

    async def on_error(self, error: Exception) -> None:
        """Count or log an error that nats-py reports."""
        if isinstance(error, nats.errors.SlowConsumerError):
            self.counters.slow_consumer_drops += 1
        elif self.refusals.note_probe(str(error)):
            log.debug("a probed NATS subject is not permitted: %s", error)
        elif self.refusals.note(str(error)):
            self.counters.refusals += 1
            log.warning("the bus refuses an operation that this client's NATS credentials do not permit: %s", error)
        elif not self.connected and (causes := self._client.causes) and causes not in self._logged_causes:
            self._logged_causes.append(causes)
            log.warning("failed to connect to the bus (NATS), will retry: %s", causes)
        elif isinstance(error, nats.errors.Error | OSError):
            level = logging.WARNING if self.connected else logging.DEBUG
            log.log(level, "error on the connection to NATS: %s", str(error) or type(error).__name__)
        else:
            log.error("failed to handle a message received from NATS", exc_info=error)

    async def close(self) -> None:
        """Flush for at most one second, and then close the connection."""
        try:
            if self.connected:
                await self.flush(timeout=1.0)
        except Unavailable as error:
            log.warning("failed to flush the NATS connection before closing it; messages may be lost: %s", error)
        except asyncio.CancelledError:
            await self._disconnect()
            raise
        await self._disconnect()

    async def _disconnect(self) -> None:
        self._connected.clear()  # so that the deliberate disconnect is not counted as a loss
        try:
            await self._client.close()
        except _CONNECTION_ERRORS as error:
            log.debug("failed to close the NATS connection: %s", error)


def _log_failure(flush: "asyncio.Task[None]") -> None:
    if not flush.cancelled() and flush.exception():
        log.debug("failed to flush the NATS connection: %s", flush.exception())


def is_set(request: Struct, path: str) -> bool:
    """Return True if the field at a path of ``Reply.ignored`` differs from its default.

    A client sends its newest fields even if they have their default. An older server ignores them
    and still does what the client asked for.
    """
    return _is_set(request, re.findall(r"[^.\[\]]+", path))


def _is_set(value: object, steps: Sequence[str]) -> bool:
    if not steps:
        return False
    step, *rest = steps
    if isinstance(value, Struct):
        for index, field in enumerate(fields(value)):
            if step in (field.encode_name, str(index)):
                inner = getattr(value, field.name)
                default = field.default if field.default_factory is NODEFAULT else field.default_factory()
                return _is_set(inner, rest) if rest else bool(inner != default)
    elif isinstance(value, Collection) and not isinstance(value, str):
        items = value.values() if isinstance(value, Mapping) else value
        return any(_is_set(item, rest) for index, item in enumerate(items) if step in ("*", str(index)))
    return False


# NATS subscriptions that need little memory, because an agent may have thousands of them.
#
# nats-py creates a task and a queue (5 kB) for each subscription with a callback. These
# subscriptions act as futures instead, so the task that reads the connection passes each message
# directly to ``set_result``.


@dataclass(frozen=True, slots=True)
class _Receiver:
    """Acts as a future that accepts any number of results."""

    set_result: Callable[[Msg], None]

    def cancelled(self) -> bool:
        return False


async def subscribe_inline(client: Client, subject: str, deliver: Callable[[Msg], None]) -> Subscription:
    """Subscribe without a task or a queue."""
    subscription = await client.subscribe(subject, future=_Receiver(deliver))
    subscription._pending_queue = _UNUSED_QUEUE
    return subscription
