"""Extends the NATS client so that it survives credential rotation and hung servers."""

import asyncio
import random
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import nats.errors
from nats.aio.client import NO_RESPONDERS_STATUS, Client, Srv
from nats.aio.msg import Msg
from nats.js.api import Header
from nats.protocol.parser import PERMISSIONS_ERR

from cilia.runtime.concurrency.cancellation import cancellable
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.causes import CLOSED, TLS_ADVICE, describe_failure
from cilia.runtime.net.tls import Credentials, TlsFiles

FAREWELL_SECONDS: Final = 1.0
MAX_HANDSHAKE_SECONDS: Final = 8.0
SECONDS_PER_NODE: Final = 0.001
MAX_SECONDS: Final = 60.0
MAX_DOUBLINGS: Final = 4
RECENT_SECONDS: Final = 120.0


class Link(Client):  # type: ignore[misc]
    """A NATS client that reloads its credentials for each handshake, and reconnects if rejected.

    Args:
        tls: Directory of credentials for mutual TLS, or single files. With single files the server
            may also send its INFO line before the TLS handshake, which is the default of NATS.
    """

    _transport: Any

    def __init__(self, tls: Path | TlsFiles | None) -> None:
        super().__init__()
        self._credentials = Credentials(tls) if tls else None
        self._tries_both_orders = isinstance(tls, TlsFiles)
        self.spread = ReconnectSpread()
        self.count_nodes: Callable[[], int] = lambda: 0
        self._has_tried = self._has_connected = False
        self._address = ""
        self._causes: dict[tuple[str, bool], str] = {}
        """Server and order of the handshake -> why the latest attempt failed."""
        self._handshake_seconds: dict[tuple[str, bool], float] = {}
        """Timeouts that were doubled since the last connection, for overloaded machines."""

    @property
    def causes(self) -> str:
        """Why the attempts since the last connection have failed; empty if none has."""
        return "; ".join(sorted(set(self._causes.values())))

    def spread_seconds(self) -> float:
        """Return the maximum random delay before the next attempt to connect."""
        return self.spread.seconds(self.count_nodes(), asyncio.get_running_loop().time())

    def announced_servers(self) -> list[str]:
        """Return the servers that the client has learnt from other servers, as ``host:port``."""
        return [each.uri.netloc.rpartition("@")[2] for each in self._server_pool if each.discovered]

    def _record_failure(self, cause: str) -> None:
        attempt = self._address, bool(self.options["tls_handshake_first"])
        self._causes[attempt] = f"{self._address}: {cause}" if self._address else cause

    async def _connect_to_server(self, s: Srv) -> None:
        if self._has_tried and not self._has_connected:  # nats-py asks for a delay only when it reconnects
            await asyncio.sleep(random.uniform(0.0, self.spread_seconds()))
        self._has_tried = True
        try:
            await self._open_transport(s)
        except (OSError, nats.errors.Error) as error:
            self._causes = {attempt: cause for attempt, cause in self._causes.items() if attempt[0] != self._address}
            self._record_failure(describe_failure(error))
            raise

    async def _open_transport(self, s: Srv) -> None:
        self._address = s.uri.netloc.rpartition("@")[2]  # without a password
        await super()._connect_to_server(s)

    @property
    def ssl_context(self) -> ssl.SSLContext:
        """The TLS context for the next handshake, with the current credentials.

        nats-py would reuse one context, and so keep presenting an expired certificate.
        """
        if self._credentials is None:
            raise nats.errors.Error("the NATS server requires TLS, but no credentials are configured")
        try:
            return self._credentials.context()
        except Unavailable as error:
            raise nats.errors.Error(str(error)) from error

    async def ask_node(
        self, node: str, subject: str, payload: bytes, *, timeout: float, headers: dict[str, str]
    ) -> Msg:
        """Send a request to a node's agent, and return the response.

        The reply inbox contains the node's name, because an agent may publish only to such inboxes
        (:func:`cilia.contracts.permissions.answers_of`).
        """
        inbox = f"{self._inbox_prefix.decode()}.{node}.{self._nuid.next().decode()}"
        answered: asyncio.Future[Msg] = asyncio.get_running_loop().create_future()
        subscription = await self.subscribe(inbox, future=answered, max_msgs=1)
        try:
            await self.publish(subject, payload, reply=inbox, headers=headers)
            async with asyncio.timeout(timeout):
                response = await answered
        except TimeoutError:
            raise nats.errors.TimeoutError from None
        finally:
            if not self.is_closed:
                await subscription.unsubscribe()
        if (response.headers or {}).get(Header.STATUS) == NO_RESPONDERS_STATUS:
            raise nats.errors.NoRespondersError
        return response

    async def close(self) -> None:
        """Close the connection. Abort it if the server does not close its end in time."""
        if self._flush_queue is None:  # never started, as with an invalid URL; nats-py would fail an assert
            return
        abort_timer = asyncio.get_running_loop().call_later(FAREWELL_SECONDS, self._abort)
        try:
            await super().close()
        finally:
            abort_timer.cancel()

    async def _process_pong(self) -> None:
        """Handle a PONG, even for a cancelled flush, which would crash nats-py's reader."""
        if self._pongs and self._pongs[0].cancelled():
            self._pongs[0] = asyncio.Future()
        await super()._process_pong()

    async def _ping_interval(self) -> None:
        """Reconnect after too many intervals without a pong. Regular flushes replace the pings."""
        expected = self._pongs_received
        flushed = 0  # consecutive intervals with a flush
        while True:
            await wait_for_tick(self.options["ping_interval"])
            if not self.is_connected:
                continue
            self._pings_outstanding += 1
            if self._pings_outstanding > self.options["max_outstanding_pings"]:
                await self._process_op_err(nats.errors.StaleConnectionError())
                return
            flushed = flushed + 1 if self._pongs_received > expected else 0
            expected = self._pongs_received
            if flushed < 2:
                expected += 1
                with suppress(RuntimeError):  # uvloop's error for a connection that has just closed
                    await cancellable(self._send_ping())

    async def _read_loop(self) -> None:
        """Reconnect as soon as the reader fails. nats-py would notice only after missed pings."""
        reader = self._reading_task
        await super()._read_loop()
        if self.is_connected and not reader.cancelling():
            await self._process_op_err(nats.errors.Error("nats: the reader failed"))

    async def _attempt_reconnect(self) -> None:
        self._abort()
        await super()._attempt_reconnect()

    def _abort(self) -> None:
        """Abort the connection, because a TLS shutdown would wait 30 s for a hung server."""
        if self._transport:
            self._transport._bare_io_writer.transport.abort()

    async def _process_connect_init(self) -> None:
        """Perform the handshake, and close the socket if the handshake fails.

        nats-py would wait for the connection to close. After a failed TLS handshake it would wait
        forever, because asyncio does not report that close.
        """
        self.spread.note_handshake(asyncio.get_running_loop().time())
        attempt, usual = (self._address, bool(self.options["tls_handshake_first"])), self.options["connect_timeout"]
        self.options["connect_timeout"] = allowed = self._handshake_seconds.get(attempt, usual)
        try:
            await super()._process_connect_init()
            self._has_connected = True
            self._causes.clear()
            self._handshake_seconds.clear()
        except BaseException as error:
            if isinstance(error, TimeoutError):
                self._handshake_seconds[attempt] = min(2 * allowed, MAX_HANDSHAKE_SECONDS)
            if isinstance(error, Exception):
                self._record_failure(_describe_handshake(error))
            if self._tries_both_orders:
                self.options["tls_handshake_first"] = not self.options["tls_handshake_first"]
            transport, self._transport = self._transport, None
            if transport is not None:
                transport.close()
                transport._bare_io_writer.close()  # close TCP now; the TLS layer would delay that
            raise
        finally:
            self.options["connect_timeout"] = usual

    def _connect_command(self) -> bytes:
        """Reject a clear-text connection if TLS is configured. nats-py lets the server decide."""
        if self._tries_both_orders and self._transport._io_writer.get_extra_info("ssl_object") is None:
            raise nats.errors.Error("TLS is configured, but the NATS server does not require it")
        if self._credentials and (writer := getattr(self._transport, "_io_writer", None)):
            writer._protocol._over_ssl = True  # nats-py leaves it unset, so asyncio would warn at each close
        command: bytes = super()._connect_command()
        return command

    async def _process_err(self, err_msg: str) -> None:
        """Reconnect after an error from the server, unless it is a permission violation.

        nats-py would close permanently, for example if the user is removed for only a moment.
        """
        if PERMISSIONS_ERR in err_msg:
            await super()._process_err(err_msg)
        else:
            await self._process_op_err(nats.errors.Error(f"nats: {err_msg.strip(chr(39))}"))


def _describe_handshake(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "the handshake timed out, so the server hangs or waits for TLS"
    if isinstance(error, ConnectionError) or "empty response" in str(error):
        return f"{CLOSED}; {TLS_ADVICE}"
    if "authorization violation" in str(error).lower():
        return "permission denied: the server has no user for these credentials (Authorization Violation)"
    return describe_failure(error)


class ReconnectSpread:
    """Each recent handshake doubles the spread. Attempts on a server that is down do not.

    A server that gets all agents' handshakes and subscriptions at once answers pings too late. The
    agents then disconnect and begin again, so the overload lasts unless they slow down. Ordinary
    backoff does not slow them, because each successful handshake resets it.
    """

    def __init__(self) -> None:
        self._handshakes = deque[float](maxlen=MAX_DOUBLINGS)

    def note_handshake(self, now: float) -> None:
        """Record a handshake, whatever its outcome."""
        self._handshakes.append(now)

    def seconds(self, nodes: int, now: float) -> float:
        """Return the maximum random delay before the next attempt."""
        recent = sum(now - each < RECENT_SECONDS for each in self._handshakes)
        return min((nodes << recent) * SECONDS_PER_NODE, MAX_SECONDS)
