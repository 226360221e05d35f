"""Watches an etcd prefix, and resumes after failures without losing events.

A broken watch resumes after the revision of its last event. An idle watch is probed with progress
requests, and abandoned if etcd does not respond.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

import grpc

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.lease_timing import next_tick
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.channel import OLD_PERMISSIONS, Channel, is_stale_token, send_first
from cilia.store.kvstore.errors import TOO_LARGE, Compacted, KvstoreRefused
from cilia.store.kvstore.operations import Event, Record, prefix_end
from cilia.store.kvstore.schema import message

log = logging.getLogger(__name__)

_DELETE: Final = 1  # mvccpb.Event.EventType
FIRST_DELAY_SECONDS: Final = 0.05
MAX_DELAY_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 0.5
"""Idle time after which a stream is probed with a progress request."""
RELAXED_IDLE_SECONDS: Final = 5.0
"""Idle time before the first probe in a relaxed replica
(:mod:`cilia.runtime.concurrency.lease_timing`).
"""
MAX_PROBES: Final = 3
"""Number of unanswered probes after which a stream is considered hung."""
_CURRENT_REVISION: Final = 0  # start revision of a watch that begins with the next change
_PROGRESS_WATCH_ID: Final = -1  # watch id of answers to WatchProgressRequest


@dataclass(frozen=True, slots=True)
class Batch:
    """All events after the previous batch, up to and including ``revision``.

    An empty batch shows that etcd responds. An idle stream yields one for each probe.
    """

    revision: int
    events: tuple[Event, ...]
    resumed: bool = False
    """The stream was reopened after a failure, so etcd may have been restored in the meantime."""

    def with_offset(self, base: int) -> "Batch":
        """Return the batch with ``base``, the current history's offset, added to its revisions."""
        events = tuple(Event(event.record.with_offset(base), event.removed) for event in self.events)
        return Batch(self.revision + base, events, self.resumed)


async def watch(
    channel: Channel, prefix: str, start: int, is_relaxed: Callable[[], bool] = lambda: False, base: int = 0
) -> AsyncGenerator[Batch, None]:
    """Yield the changes under ``prefix`` from revision ``start`` on, resuming after failures.

    It is not safe to resume from the revision in a response header, which runs ahead while a watch
    catches up. A client that did so lost 5,000 of 6,000 events. Only a progress notification
    guarantees delivery up to the header's revision. Before etcd 3.4.25 and 3.5.8, even a requested
    notification can overtake events, so it proves only that the stream is alive.

    Args:
        base: The current history's offset, which ``start`` and the yielded revisions include.

    Raises:
        Compacted: The next revision was compacted, so the caller must read everything again.
        KvstoreRefused, NotAuthorised: etcd rejected the watch.
    """
    backoff, resumed = Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS), False
    while True:
        token = channel.token
        try:
            async with (
                _open_stream(channel, prefix, start - base) as stream,
                aclosing(_read_batches(channel, stream, start, is_relaxed=is_relaxed, base=base)) as batches,
            ):
                if resumed:
                    yield Batch(start - 1, (), resumed=True)
                resumed = True
                async for batch in batches:
                    start = batch.revision + 1
                    backoff.reset()
                    yield batch
        except (grpc.aio.AioRpcError, Unavailable) as error:
            failure = channel.translate_error(error, "Watch") if isinstance(error, grpc.aio.AioRpcError) else error
            if not isinstance(failure, Unavailable):
                raise failure from error
            log.debug("watch of %s resumes at revision %d: %s", prefix, start, failure)
        except _Cancelled as cancelled:
            if token and is_stale_token(cancelled.reason):
                await _renew_token(channel, token)
            elif OLD_PERMISSIONS not in cancelled.reason:
                raise channel.error_for("Watch", "CANCELLED", cancelled.reason) from None
        await backoff.sleep()


async def watch_once(channel: Channel, prefix: str, start: int, patience: int = 1) -> AsyncGenerator[Batch, None]:
    """Yield the changes under ``prefix`` from revision ``start`` on, until the stream breaks.

    The first batch is empty, and shows that the stream is open.

    Args:
        patience: Factor by which the timeout for one response is multiplied.

    Raises:
        Unavailable: The stream broke.
        Compacted: The next revision was compacted.
        KvstoreRefused, NotAuthorised: etcd rejected the watch.
    """
    try:
        async with (
            _open_stream(channel, prefix, start) as stream,
            aclosing(_read_batches(channel, stream, start, patience)) as batches,
        ):
            yield Batch(start - 1, ())
            async for batch in batches:
                yield batch
    except grpc.aio.AioRpcError as error:
        raise channel.translate_error(error, "Watch") from error
    except _Cancelled as cancelled:
        raise channel.error_for("Watch", "CANCELLED", cancelled.reason) from None


class _Cancelled(Exception):
    """etcd ended the watch, for ``reason``."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


async def _renew_token(channel: Channel, token: str) -> None:
    try:
        await channel.authenticate(token)
    except Unavailable as error:
        log.debug("failed to renew the etcd token of a watch, will retry: %s", error)


@asynccontextmanager
async def _open_stream(channel: Channel, prefix: str, start: int) -> AsyncIterator[Any]:
    """Open a stream that has all events from ``start`` on, and that replies to progress requests.

    From 3.4.38, 3.5.22 and 3.6.2 on, etcd ignores progress requests until it has reached a watch's
    start revision (progressIfSync in its watchable_store.go), so an idle watch would seem to hang.
    A watch without a start revision always gets replies. It begins no later than just after the
    revision in its confirmation, so it misses nothing if that revision is before ``start``. It may
    deliver earlier events, which the caller must skip.
    """
    async with _create_watch(channel, prefix, _CURRENT_REVISION) as (stream, revision):
        if revision < start or start == _CURRENT_REVISION:
            yield stream
            return
    async with _create_watch(channel, prefix, start) as (stream, _):
        yield stream


@asynccontextmanager
async def _create_watch(channel: Channel, prefix: str, start: int) -> AsyncIterator[tuple[Any, int]]:
    """Open a stream with one watch. Yield it with the revision at which etcd confirmed it."""
    endpoint, stream = channel.open_stream("Watch/Watch", "WatchRequest", "WatchResponse")
    create = message("WatchCreateRequest")(
        key=prefix.encode(), range_end=prefix_end(prefix), start_revision=start, progress_notify=True, fragment=True
    )
    try:
        async with asyncio.timeout(channel.timeout_seconds):
            created = await send_first(stream, message("WatchRequest")(create_request=create))
            _check_response(created, start)
        yield stream, created.header.revision
    except grpc.aio.AioRpcError:
        channel.fail_over(endpoint)
        raise
    except TimeoutError:
        channel.fail_over(endpoint)
        raise Unavailable(channel.label, f"the watch was not confirmed within {channel.timeout_seconds:g} s") from None
    finally:
        stream.cancel()


async def _read_batches(
    channel: Channel,
    stream: Any,
    start: int,
    patience: int = 1,
    *,
    is_relaxed: Callable[[], bool] = lambda: False,
    base: int = 0,
) -> AsyncGenerator[Batch, None]:
    fragments: list[Any] = []
    size = 0
    while True:
        response = await _read_response(stream, patience, is_relaxed=is_relaxed())
        _check_response(response, start - base)
        if response.watch_id == _PROGRESS_WATCH_ID:
            yield Batch(start - 1, ())
            continue
        fragments.extend(response.events)
        size = size + response.ByteSize() if response.fragment else 0
        if size > channel.most_bytes:
            raise KvstoreRefused("Watch", TOO_LARGE, f"one watch response has more than {channel.most_bytes:,} bytes")
        if response.fragment:
            continue
        events = tuple(Event(Record.read(event.kv, base), event.type == _DELETE) for event in fragments)
        fragments.clear()
        revision = events[-1].revision if events else response.header.revision + base
        if revision >= start:
            yield Batch(revision, tuple(event for event in events if event.revision >= start))
            start = revision + 1


async def _read_response(stream: Any, patience: int = 1, *, is_relaxed: bool = False) -> Any:
    """Return the next response of a stream, and probe the stream while it is idle.

    Raises:
        Unavailable: The stream has ended, or does not respond to probes.
    """
    reading, now = asyncio.ensure_future(stream.read()), asyncio.get_running_loop().time()
    try:
        for requested in range(MAX_PROBES):
            seconds = next_tick(now, RELAXED_IDLE_SECONDS) - now if is_relaxed and not requested else IDLE_SECONDS
            await asyncio.wait((reading,), timeout=seconds)
            if reading.done():
                return await reading
            async with asyncio.timeout(IDLE_SECONDS * patience):
                await stream.write(message("WatchRequest")(progress_request=message("WatchProgressRequest")()))
        await asyncio.wait((reading,), timeout=IDLE_SECONDS * (patience * (MAX_PROBES + 1) - MAX_PROBES))
        if reading.done():
            return await reading
    except TimeoutError:
        pass
    except asyncio.InvalidStateError:  # gRPC's error for a write to a stream that has just ended
        raise Unavailable("etcd", "the watch ended") from None
    finally:
        reading.cancel()
    raise Unavailable("etcd", "the watch stopped responding")


def _check_response(response: Any, start: int) -> None:
    if response is grpc.aio.EOF:
        raise Unavailable("etcd", "the watch ended")
    if response.canceled:
        if response.compact_revision:
            raise Compacted(start, response.compact_revision)
        if "leader" in response.cancel_reason:
            raise Unavailable("etcd", response.cancel_reason)
        raise _Cancelled(response.cancel_reason)
