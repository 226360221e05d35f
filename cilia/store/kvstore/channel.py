"""Sends calls to etcd over one gRPC channel per endpoint, with failover.

A read is retried until its timeout. A write is retried only if it cannot have been sent; otherwise
the caller must find out whether it was applied. An invalid auth token is renewed once for all
affected calls.
"""

import asyncio
import re
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

import grpc

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.deadline import check_deadline
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.causes import describe_grpc_failure
from cilia.runtime.net.tls import KeyPair
from cilia.store.kvstore.config import EtcdConfig
from cilia.store.kvstore.endpoints import Endpoints
from cilia.store.kvstore.errors import (
    Compacted,
    KvstoreError,
    KvstoreRefused,
    LeaseNotFound,
    LimitsDiffer,
    NotAuthorised,
    OutOfSpace,
)
from cilia.store.kvstore.history import RevisionGuard
from cilia.store.kvstore.schema import message

FIRST_DELAY_SECONDS: Final = 0.02
MAX_DELAY_SECONDS: Final = 0.5
_OPTIONS: Final = (
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.use_local_subchannel_pool", 1),  # components in one process do not share a connection
    ("grpc.max_send_message_length", -1),
)
_REQUIRE_LEADER: Final = (
    "hasleader",
    "true",
)  # a member cut off from its leader refuses instead of serving stale state
_AUTHENTICATE: Final = "Auth/Authenticate"
_LINEARIZABLE: Final = ("KV/Range", "KV/Txn")
"""Linearizable calls: a response never has an older revision than an earlier response."""
OLD_PERMISSIONS: Final = "revision of auth store is old"
_STALE_TOKEN: Final = ("invalid auth token", OLD_PERMISSIONS)
_NOT_AUTHORISED: Final = ("auth", "permission denied", "user name is empty", "user name not found")
_ROOT_CALLS: Final = ("Auth/AuthEnable", "Auth/Role", "Auth/User", "KV/Compact", "Maintenance/")
"""Calls that need the root role in some or all versions of etcd. No component depends on them."""
_TOO_LARGE: Final = ("too many operations", "request is too large", "received message larger than max")
_NO_SPACE_TEXT: Final = "database space exceeded"
_BROKEN_STREAM: Final = ("Internal error from Core", "Stream removed")
"""Error texts of gRPC itself. They occur if a connection breaks during a write, and if an etcd with
TLS shuts down.
"""
_CONNECT_ERRORS: Final = ("failed to connect", "Connection refused", "connection attempt timed out", "No route to host")
_SLOW_HANDSHAKE: Final = re.compile(
    "handshake.*(timed out|endpoint closing)|timed out before receiving SETTINGS", re.IGNORECASE
)
_NOT_SERVING: Final = ("rpc not supported for learner", "etcdserver: not capable", "raft proposal dropped")
"""A member that is joining or leaving has refused the call, without applying it."""
_INTERRUPTED: Final = (
    *_BROKEN_STREAM,
    "raft: stopped",
    "server stopped",
    "permanently removed",
    "not a primary lessor",
    "request cancelled",
    "context canceled",
    "context deadline exceeded",
)
"""Error texts of a member that stops or loses its leadership. etcd gives them no status code."""


class RemoteEtcd(NamedTuple):
    """Connection parameters for the etcd of a remote cluster, which is not trusted."""

    pair: KeyPair | None
    """Credentials that the remote cluster issued; None if it does not use TLS."""
    most_bytes: int
    """Maximum size of one response, and of one batch of watch events."""


class Channel:
    """The gRPC channels to all etcd endpoints, and the auth token if a user is configured."""

    def __init__(self, config: EtcdConfig, stranger: RemoteEtcd | None = None) -> None:
        self.most_bytes = stranger.most_bytes if stranger else sys.maxsize
        """Maximum size of one response."""
        options = (*_OPTIONS, ("grpc.max_receive_message_length", stranger.most_bytes if stranger else -1))
        self._config = config
        self._endpoints = Endpoints(config, stranger.pair if stranger else None, options)
        self._of_streams: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()
        self._token = ""
        self._renewal = asyncio.Lock()
        self._horizon = RevisionGuard()

    @property
    def label(self) -> str:
        """Description of this etcd cluster for error messages."""
        return f"etcd at {', '.join(self._endpoints.addresses)}".removesuffix(" at ")

    def current_endpoints(self) -> tuple[str, ...]:
        """Return each member as ``host:port``."""
        self._endpoints.refresh()
        return self._endpoints.addresses

    @property
    def timeout_seconds(self) -> float:
        """Timeout of one call."""
        return self._config.timeout_seconds

    @property
    def token(self) -> str:
        """The current auth token; empty if no user is configured."""
        return self._token

    async def close(self) -> None:
        """Close all connections."""
        await self._endpoints.close()

    async def authenticate(self, stale: str = "") -> None:
        """Get a new auth token to replace ``stale``, if a user is configured.

        Raises:
            NotAuthorised: The user name or the password is wrong.
        """
        if not self._config.user:
            return
        async with self._renewal:
            if self._token != stale:
                return  # another call has renewed it meanwhile
            credentials = message("AuthenticateRequest")(name=self._config.user, password=self._config.password)
            reply = await self.call(_AUTHENTICATE, credentials, "AuthenticateResponse", idempotent=True)
            self._token = reply.token

    async def call(self, method: str, request: Any, reply: str, *, idempotent: bool, patience: int = 1) -> Any:
        """Make a unary call such as ``KV/Range``, and return its response of type ``reply``.

        Args:
            patience: Factor by which the configured timeout is multiplied.

        Raises:
            Unavailable: No endpoint responded in time.
            Restored: etcd has lost a revision that this client has seen.
            KvstoreError: etcd rejected the call.
        """

        async def ask() -> Any:
            channel = self._endpoints.channel()  # stays open for as long as we hold it
            stub = channel.unary_unary(
                f"/etcdserverpb.{method}",
                request_serializer=type(request).SerializeToString,
                response_deserializer=message(reply).FromString,
            )
            return await stub(request, metadata=self._metadata(method))

        if method not in _LINEARIZABLE:
            return await self._call_with_timeout(ask, method, idempotent, patience)
        horizon = self._horizon
        horizon.check_not_restored()
        known = horizon.revision
        response = await self._call_with_timeout(ask, method, idempotent, patience)
        horizon.follow(known, response.header)
        return response

    async def status_of(self, endpoint: int | str) -> Any:
        """Request the status of one endpoint, by its index or address. It needs no leader.

        Raises:
            Unavailable: The endpoint is unreachable.
            KvstoreError: etcd rejected the call.
        """
        return await self._call_member(endpoint, "Status", needs_leader=False)

    async def alarms_of(self, endpoint: int | str) -> Any:
        """Request the cluster's alarms through one endpoint, by its index or address.

        Raises:
            Unavailable: The endpoint is unreachable, or has no leader.
            KvstoreError: etcd rejected the call.
        """
        return await self._call_member(endpoint, "Alarm", needs_leader=True)

    async def metrics_of(self, endpoint: str) -> str:
        """Request the metrics of one endpoint; see :meth:`Endpoints.read_metrics`."""
        return await asyncio.to_thread(self._endpoints.read_metrics, endpoint, self.timeout_seconds)

    async def _call_member(self, endpoint: int | str, name: str, *, needs_leader: bool) -> Any:
        method = f"Maintenance/{name}"
        channel = self._endpoints.channel_of(endpoint)
        stub = channel.unary_unary(
            f"/etcdserverpb.{method}",
            request_serializer=message(f"{name}Request").SerializeToString,
            response_deserializer=message(f"{name}Response").FromString,
        )
        is_renewed = False
        while True:
            token = self._token
            metadata = tuple(each for each in self._metadata(method) if needs_leader or each != _REQUIRE_LEADER)
            try:
                return await stub(message(f"{name}Request")(), metadata=metadata)
            except grpc.aio.AioRpcError as error:
                if is_renewed or not (token and is_stale_token(error.details() or "")):
                    raise self.translate_error(error, method) from error
            await self.authenticate(token)
            is_renewed = True

    @property
    def cluster_id(self) -> int:
        """etcd's cluster ID; 0 before the first response in this history."""
        return self._horizon.cluster_id

    def begin_history(self) -> None:
        """Forget the revisions seen so far. Call this when handling a restore of etcd."""
        self._horizon = RevisionGuard()

    async def exchange(self, method: str, request: Any, reply: str) -> Any:
        """Send one message on a new stream, and return the first response.

        The message must be idempotent, because it may be retried.

        Raises:
            Unavailable: No response arrived in time.
            KvstoreError: etcd rejected the call.
        """

        async def ask() -> Any:
            _, stream = self.open_stream(method, type(request).DESCRIPTOR.name, reply)
            try:
                return await send_first(stream, request)
            finally:
                stream.cancel()

        response = await self._call_with_timeout(ask, method, idempotent=True)
        if response is grpc.aio.EOF:
            raise Unavailable(self.label, f"{method} ended without a response")
        return response

    async def follow(self, method: str, request: Any, reply: str) -> AsyncGenerator[Any, None]:
        """Send one message, and yield the stream of responses. The timeout applies to each.

        Raises:
            Unavailable: The stream broke or timed out.
            KvstoreError: etcd rejected the call.
        """
        opened = self._endpoints.channel().unary_stream(
            f"/etcdserverpb.{method}",
            request_serializer=type(request).SerializeToString,
            response_deserializer=message(reply).FromString,
        )(request, metadata=self._metadata(method))
        try:
            while True:
                async with asyncio.timeout(self.timeout_seconds):
                    response = await opened.read()
                if response is grpc.aio.EOF:
                    return
                yield response
        except TimeoutError:
            raise Unavailable(self.label, f"{method} sent no data for {self.timeout_seconds:g} s") from None
        except grpc.aio.AioRpcError as error:
            raise self.translate_error(error, method) from error
        finally:
            opened.cancel()

    async def _call_with_timeout(
        self, ask: Callable[[], Awaitable[Any]], method: str, idempotent: bool, patience: int = 1
    ) -> Any:
        reasons: list[str] = []
        seconds = self.timeout_seconds * patience
        used = self._endpoints.current

        def attempt() -> Awaitable[Any]:
            nonlocal used
            used = self._endpoints.current
            return ask()

        try:
            async with asyncio.timeout(seconds):
                return await self._call_with_retry(attempt, method, idempotent, reasons)
        except TimeoutError:
            self.fail_over(used)  # not the current one: another call may have failed over
            last = f" ({reasons[-1]})" if reasons else ""
            raise Unavailable(self.label, f"no answer within {seconds:g} s{last}") from None

    async def _call_with_retry(
        self, ask: Callable[[], Awaitable[Any]], method: str, idempotent: bool, reasons: list[str]
    ) -> Any:
        backoff = Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)
        while True:
            self._endpoints.refresh()
            endpoint, token = self._endpoints.current, self._token
            allowed_seconds = self._endpoints.connect_seconds
            check_deadline()
            try:
                response = await ask()
                self._endpoints.record_response()
                return response
            except grpc.aio.AioRpcError as error:
                if _SLOW_HANDSHAKE.search(error.details() or ""):
                    self._endpoints.record_slow_handshake(endpoint, allowed_seconds)
                if token and is_stale_token(error.details() or ""):
                    await self.authenticate(token)
                    continue
                if OLD_PERMISSIONS in (error.details() or ""):
                    continue  # permissions changed during a call that a certificate authorises
                failure = self.translate_error(error, method)
                if not isinstance(failure, Unavailable) or isinstance(failure, OutOfSpace):
                    raise failure from error
                self.fail_over(endpoint)
                if not (idempotent or _was_not_sent(error)):
                    raise failure from error
                reasons.append(failure.reason)
            await backoff.sleep()

    def open_stream(self, method: str, request: str, reply: str) -> tuple[int, Any]:
        """Open a bidirectional stream. Return the current endpoint's index and the stream."""
        channel = self._endpoints.channel()
        opened = channel.stream_stream(
            f"/etcdserverpb.{method}",
            request_serializer=message(request).SerializeToString,
            response_deserializer=message(reply).FromString,
        )(metadata=self._metadata(method))
        self._of_streams[opened] = channel
        return self._endpoints.current, opened

    def fail_over(self, endpoint: int) -> None:
        """Fail over from a broken or hung endpoint, unless another call already has."""
        self._endpoints.fail_over(endpoint)

    def translate_error(self, error: grpc.aio.AioRpcError, call: str) -> KvstoreError | Unavailable:
        """Convert a gRPC error to an error of this package."""
        details = error.details() or ""
        if _NO_SPACE_TEXT in details:
            return OutOfSpace(self.label)
        if _is_unavailable(error):
            return Unavailable(self.label, describe_grpc_failure(details))
        return self.error_for(call, error.code().name, details)

    def error_for(self, call: str, status: str, details: str) -> KvstoreError:
        """Convert etcd's error text, from a failed call or a cancelled watch, to an exception."""
        if "lease not found" in details:
            return LeaseNotFound()
        if "compacted" in details:
            return Compacted(0, 0)
        if any(words in details for words in _TOO_LARGE):
            return LimitsDiffer(details)
        if any(words in details for words in _NOT_AUTHORISED):
            if call.startswith(_ROOT_CALLS) and "permission denied" in details:
                details += f"; {call} needs etcd's root role, which the certificate 'keeper' has"
            return NotAuthorised(self._config.user or str(self._config.credentials or ""), details)
        return KvstoreRefused(call, status, details)

    def _metadata(self, method: str) -> tuple[tuple[str, str], ...]:
        if not self._token or method == _AUTHENTICATE:  # with a stale token even the call for a new one is refused
            return (_REQUIRE_LEADER,)
        return (_REQUIRE_LEADER, ("token", self._token))


async def send_first(stream: Any, request: Any) -> Any:
    """Send the first message of a stream, and return the first response."""
    with suppress(asyncio.InvalidStateError):  # etcd has already refused the stream; reading gives the reason
        await stream.write(request)
    return await stream.read()


def _is_unavailable(error: grpc.aio.AioRpcError) -> bool:
    if error.code() in (grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN, grpc.StatusCode.FAILED_PRECONDITION):
        return any(words in (error.details() or "") for words in (*_INTERRUPTED, *_NOT_SERVING))
    return error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)


def _was_not_sent(error: grpc.aio.AioRpcError) -> bool:
    return any(words in (error.details() or "") for words in (*_CONNECT_ERRORS, *_NOT_SERVING))


def is_stale_token(details: str) -> bool:
    """Return True if etcd's error text means that the auth token is no longer valid."""
    return any(words in details for words in _STALE_TOKEN)
