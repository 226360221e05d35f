"""Sends configuration to one Envoy process over the incremental xDS protocol (delta ADS)."""

import asyncio
import logging
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from grpclib.const import Cardinality, Handler
from grpclib.server import Server, Stream

from cilia.envoy.xds.messages import DeltaDiscoveryRequest, DeltaDiscoveryResponse
from cilia.envoy.xds.session import Key, Resource, Session, Update

_METHOD: Final = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"


class AdsService(ABC):
    """The gRPC server. A subclass decides what to send, and when."""

    def __init__(self) -> None:
        self._server = Server([self])

    def __mapping__(self) -> dict[str, Handler]:
        return {_METHOD: Handler(self._serve, Cardinality.STREAM_STREAM, DeltaDiscoveryRequest, DeltaDiscoveryResponse)}

    async def start(self, listening: socket.socket) -> None:
        """Take over a bound socket."""
        logging.getLogger("grpclib").setLevel(logging.WARNING)
        await self._server.start(sock=listening)

    def close(self) -> None:
        """Close the socket and end the stream."""
        self._server.close()

    @abstractmethod
    async def _serve(self, stream: Stream[Any, Any]) -> None:
        """Handle one stream of Envoy until it ends."""


def delta_response(type_url: str, nonce: str, changes: Iterable[tuple[str, Resource | None]]) -> Any:
    """Return the message that sets resources by name or, for None, removes them."""
    response = DeltaDiscoveryResponse(type_url=type_url, nonce=nonce)
    for name, resource in changes:
        if resource:
            packed = {"type_url": type_url, "value": resource.body}
            response.resources.add(name=name, version=resource.version, resource=packed)
        else:
            response.removed_resources.append(name)
    return response


class AdsServer(AdsService):
    """Sends one resource at a time, as its session plans. A new stream replaces the previous one.

    Args:
        changed: Called after each message from Envoy. The owner then calls :meth:`push`.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        super().__init__()
        self.session = Session()
        self._changed = changed
        self._outbox: asyncio.Queue[Update] = asyncio.Queue()
        """Bounded in time, because the owner kills an Envoy that does not respond."""

    def push(self, desired: Mapping[Key, Resource]) -> int:
        """Send the next updates towards ``desired``. Return how many of them change something."""
        updates = self.session.plan(desired)
        for update in updates:
            self._outbox.put_nowait(update)
        return sum(1 for update in updates if update.key[1])

    async def _serve(self, stream: Stream[Any, Any]) -> None:
        session = self.session = Session()
        self._outbox = asyncio.Queue()
        try:
            async with asyncio.TaskGroup() as group:
                writer = group.create_task(_write(stream, self._outbox))
                async for request in stream:
                    _receive(session, request)
                    self._changed()
                writer.cancel()
        finally:
            if self.session is session:
                self.session = Session()
                self._changed()


def _receive(session: Session, request: Any) -> None:
    error = request.error_detail.message if request.HasField("error_detail") else None
    session.acknowledge(request.response_nonce, error)
    added, removed = request.resource_names_subscribe, request.resource_names_unsubscribe
    session.subscribe(request.type_url, added, removed, request.initial_resource_versions)


async def _write(stream: Stream[Any, Any], outbox: asyncio.Queue[Update]) -> None:
    while True:
        nonce, (type_url, name), resource = await outbox.get()
        await stream.send_message(delta_response(type_url, nonce, [(name, resource)] if name else []))
