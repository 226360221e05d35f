"""Runs the gateway through which remote clusters read this cluster's shared state.

It also determines the gateway addresses that are advertised to those clusters.
"""

import asyncio
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final, TypeAlias
from urllib.parse import urlsplit

import grpc
from google.protobuf.message import DecodeError
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError

from cilia.contracts.keys import ExportKeys
from cilia.contracts.mesh import endpoints_at
from cilia.flows.hubble.connections import Listener, bounded_requests
from cilia.runtime.errors import BadConfig, Unavailable
from cilia.runtime.net.listener import listen
from cilia.runtime.net.tls import Credentials
from cilia.runtime.pki.revoked import RevokedSerials
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.errors import Compacted, KvstoreError, KvstoreRefused, NotAuthorised
from cilia.store.kvstore.schema import message
from services.mesh.config import Config
from services.mesh.gateway.peers import PeerAuthorizer
from services.mesh.gateway.renewal import RenewalRelay, find_issuers
from services.mesh.gateway.requests import confine_range, confine_watch

MAX_CALLS: Final = 16
"""Maximum number of concurrent calls per remote cluster."""
KEEPALIVE_SECONDS: Final = 10.0
REQUEST_SECONDS: Final = 0.1
"""Delay after each forwarded progress request, which limits their rate."""
Learn: TypeAlias = Callable[[str, bytes], Awaitable[None]]
"""Receives the name of a remote cluster, and the gateways that it announces."""


def advertised_endpoints(config: Config, replicas: Iterable[str] = ()) -> tuple[str, ...]:
    """Return each ``host:port`` at which remote clusters can read the local export.

    Args:
        replicas: The addresses of the running gateways, if they move.
    """
    if config.advertise or config.etcd.tls is None:
        return config.advertise or config.etcd.endpoints
    hosts = dict.fromkeys(urlsplit(url).hostname or "" for url in config.nats.urls)
    return endpoints_at(replicas if config.is_placed_freely else hosts, config.listen)


async def run_gateway(
    config: Config, is_remote: Callable[[str], bool], ready: asyncio.Event, learn: Learn | None = None
) -> None:
    """Serve the gateway once the connections are loaded, until cancelled.

    Without TLS there is no gateway, and remote clusters read etcd directly.

    Raises:
        BadConfig: The address in the setting ``listen`` cannot be bound.
    """
    if (credentials := config.etcd.tls) is None:
        await asyncio.Event().wait()
        return
    await ready.wait()
    host, _, port = config.listen.rpartition(":")
    try:
        listening = listen(host.strip("[]"), int(port))
    except (OSError, ValueError, OverflowError) as error:
        raise BadConfig("listen", config.listen, reason=str(error)) from error
    channel = Channel(config.etcd)
    revoked = RevokedSerials(credentials)
    gateway = Gateway(channel, ExportKeys(config.cluster), PeerAuthorizer(is_remote, revoked), learn)
    renewals = RenewalRelay(partial(find_issuers, config), credentials, is_remote, revoked)
    try:
        with listening:
            await gateway.serve(listening, Credentials(credentials).server_context("h2"), renewals.methods)
    finally:
        await channel.close()


# Serves the three etcd RPCs that a remote cluster needs. Its other RPCs are unimplemented.


class Gateway:
    """Gateway to the keys of the export."""

    def __init__(self, channel: Channel, keys: ExportKeys, peers: PeerAuthorizer, learn: Learn | None) -> None:
        self._channel = channel
        self._export = keys.root
        self._announcement = keys.announcement.encode()
        self._learn = learn
        self._peers = peers
        self._calls = Counter[str]()

    async def serve(self, listening: socket.socket, tls: ssl.SSLContext, others: Mapping[str, Handler]) -> None:
        """Serve until cancelled. The ``others`` methods authorise their callers themselves."""
        logging.getLogger("grpclib").setLevel(logging.WARNING)  # it logs every disconnection
        methods = {
            f"/etcdserverpb.{service}/{name}": Handler(
                partial(self._guard, response), cardinality, message(f"{name}Request"), message(f"{name}Response")
            )
            for service, name, cardinality, response in (
                ("KV", "Range", Cardinality.UNARY_UNARY, self._range),
                ("Maintenance", "Status", Cardinality.UNARY_UNARY, self._status),
                ("Watch", "Watch", Cardinality.STREAM_STREAM, self._watch),
            )
        }
        await Listener({**methods, **others}, KEEPALIVE_SECONDS, self._peers.quota_owner).run(listening, tls)

    async def _guard(self, response: Callable[[Any, Any, Any], Awaitable[None]], stream: Any) -> None:
        certificate = stream.peer.cert()
        peer = self._peers.admit(certificate)
        if self._calls[peer] >= MAX_CALLS:
            raise GRPCError(Status.UNAVAILABLE, f"{peer} has reached the limit of {MAX_CALLS} concurrent calls")
        self._calls[peer] += 1
        try:
            with bounded_requests(stream):
                if (request := await stream.recv_message()) is None:
                    raise GRPCError(Status.INVALID_ARGUMENT, "the gRPC call contains no request message")
                self._peers.admit(certificate)  # access may have been revoked while the client delayed
                await response(stream, request, certificate)
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, "failed to decode the request") from error
        except Compacted as error:
            raise GRPCError(Status.OUT_OF_RANGE, "required revision has been compacted") from error
        except KvstoreRefused as error:
            raise GRPCError(Status[error.status], str(error)) from error
        except (Unavailable, KvstoreError, grpc.aio.AioRpcError) as error:
            raise GRPCError(Status.UNAVAILABLE, "the gateway's etcd is unavailable") from error
        finally:
            self._calls[peer] -= 1

    async def _range(self, stream: Any, requested: Any, certificate: Any) -> None:
        if self._learn and requested.key.startswith(self._announcement):
            await self._learn(self._peers.admit(certificate), requested.key.removeprefix(self._announcement))
        await stream.send_message(await self._read(confine_range(requested, self._export)))

    async def _read(self, request: Any) -> Any:
        self._channel.begin_history()  # the remote cluster must detect a restore itself
        return await self._channel.call("KV/Range", request, "RangeResponse", idempotent=True)

    async def _status(self, stream: Any, *_: Any) -> None:
        request = message("StatusRequest")()
        try:
            status = await self._channel.call("Maintenance/Status", request, "StatusResponse", idempotent=True)
            header, version = status.header, status.version
        except NotAuthorised:
            # This etcd reports its status only to root. A follower needs only the cluster ID,
            # which is in the header of every response.
            header, version = (await self._read(message("RangeRequest")(key=self._export.encode()))).header, ""
        await stream.send_message(message("StatusResponse")(header=header, version=version))

    async def _watch(self, stream: Any, requested: Any, certificate: Any) -> None:
        request = confine_watch(requested, self._export, is_first=True)
        endpoint, watch = self._channel.open_stream("Watch/Watch", "WatchRequest", "WatchResponse")

        async def ask() -> None:
            await watch.write(request)
            async for progress in stream:
                await watch.write(confine_watch(progress, self._export, is_first=False))
                await asyncio.sleep(REQUEST_SECONDS)

        async def tell() -> None:
            while (response := await watch.read()) is not grpc.aio.EOF:
                self._peers.admit(certificate)
                await stream.send_message(response)

        ways = [asyncio.create_task(way(), name=f"gateway {way.__name__}") for way in (ask, tell)]
        try:
            for ended in (await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED))[0]:
                ended.result()
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError) as error:
            self._channel.fail_over(endpoint)
            raise Unavailable("etcd", "the watch was interrupted") from error
        finally:
            for way in ways:
                way.cancel()
            watch.cancel()
            await asyncio.gather(*ways, return_exceptions=True)
