"""Keeps one gRPC channel per etcd endpoint, while the members and the credentials change."""

import socket
import time
from typing import Any, Final

import grpc

from cilia.runtime.configuration.servers_file import open_servers
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.tls import Credentials, KeyPair
from cilia.store.kvstore.config import EtcdConfig

POLL_SECONDS: Final = 1.0
"""Minimum interval between checks for new TLS credentials and members."""
FIRST_CONNECT_SECONDS: Final = 1
"""Timeout of a connection attempt. It is short, so that a call has time to try another member."""
MAX_CONNECT_SECONDS: Final = 16


class Endpoints:
    """The channels to etcd's members.

    A gRPC channel cannot change its credentials, so it is replaced. An old channel stays open while
    a call or a stream still refers to it.

    Attributes:
        addresses: Each member as ``host:port``.
        current: Index of the endpoint in use.
        connect_seconds: Timeout of a connection attempt, including the TLS handshake.
    """

    def __init__(self, config: EtcdConfig, pair: KeyPair | None, options: tuple[tuple[str, int], ...]) -> None:
        self._options = options
        self._credentials = Credentials(config.credentials) if config.credentials else None
        self._file = open_servers(config.servers_file) if config.servers_file else None
        self._pair, self._server_name = pair, config.server_name
        self._channels: dict[str, Any] = {}
        self._next_reload = 0.0
        self.addresses = () if self._file else config.endpoints
        self.current = 0
        self.connect_seconds = FIRST_CONNECT_SECONDS
        self._slow: set[int] = set()
        self.refresh()

    def refresh(self) -> None:
        """Adopt new credentials and members. The member in use stays in use while it is listed."""
        pair, name, addresses = self._pair, self._server_name, self.addresses
        if (now := time.monotonic()) >= self._next_reload:
            self._next_reload = now + POLL_SECONDS
            if self._credentials:
                pair = self._credentials.pair()
            if self._file:
                self._file.reload()
        if self._file:
            name, addresses = self._file.servers.server_name, self._file.servers.etcd
        if (pair, name) != (self._pair, self._server_name):
            self._pair, self._server_name, self._channels = pair, name, {}
        if addresses != self.addresses or not self._channels:
            used = self.addresses[self.current] if self.addresses else ""
            self.addresses, self.current = addresses, addresses.index(used) if used in addresses else 0
            self._channels = {each: self._channels.get(each) or self._open(each) for each in addresses}

    def channel(self) -> Any:
        """Return the channel of the endpoint in use.

        Raises:
            Unavailable: The servers file lists no member.
        """
        self.refresh()
        if self._file and not self.addresses:
            raise Unavailable("etcd", self._file.explain_missing("etcd member"))
        return self.channel_of(self.current)

    def channel_of(self, endpoint: int | str) -> Any:
        """Return the channel of one endpoint, by its index or its address.

        Raises:
            Unavailable: The address has left the servers file.
        """
        address = self.addresses[endpoint] if isinstance(endpoint, int) else endpoint
        if address not in self._channels:
            raise Unavailable(f"etcd at {address}", "it is not a member")
        return self._channels[address]

    def read_metrics(self, address: str, timeout_seconds: float) -> str:
        """Return the response to a request for a member's metrics. This call blocks.

        Raises:
            OSError: The connection failed.
        """
        host, _, port = address.rpartition(":")
        host, pair = host.strip("[]"), self._pair
        with (
            socket.create_connection((host, int(port)), timeout_seconds) as plain,
            pair.context().wrap_socket(plain, server_hostname=self._server_name or host) if pair else plain as stream,
            stream.makefile(errors="replace") as response,
        ):
            stream.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            return response.read()

    def fail_over(self, endpoint: int) -> None:
        """Use the next endpoint, if ``endpoint`` is still in use."""
        self._next_reload = 0.0
        if self.addresses and endpoint == self.current:
            self.current = (endpoint + 1) % len(self.addresses)

    def record_response(self) -> None:
        """Record that a member has responded, so the timeout for connecting is long enough."""
        self._slow.clear()

    def record_slow_handshake(self, endpoint: int, allowed_seconds: int) -> None:
        """Allow more time for connecting, once a majority of the members has needed more.

        The machines are then overloaded, and each abandoned handshake would only add to their load.
        """
        if allowed_seconds != self.connect_seconds or allowed_seconds >= MAX_CONNECT_SECONDS:
            return
        self._slow.add(endpoint)
        if len(self._slow) > len(self.addresses) / 2:
            self.connect_seconds, self._slow, self._channels = allowed_seconds * 4, set(), {}
            self.refresh()

    async def close(self) -> None:
        """Close all connections."""
        for channel in self._channels.values():
            await channel.close(None)

    def _open(self, address: str) -> Any:
        # Despite its name, this option is the minimum timeout of a connection attempt.
        options = (*self._options, ("grpc.min_reconnect_backoff_ms", self.connect_seconds * 1000))
        if (pair := self._pair) is None:
            return grpc.aio.insecure_channel(address, options=options)
        credentials = grpc.ssl_channel_credentials(pair.authorities, pair.key or None, pair.certificate or None)
        named = (("grpc.ssl_target_name_override", self._server_name),) if self._server_name else ()
        return grpc.aio.secure_channel(address, credentials, options=(*options, *named))
