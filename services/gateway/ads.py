"""Serves resources to one Envoy over delta ADS, in batches.

Unlike :class:`cilia.envoy.xds.server.AdsServer`, it works on changes only, and leaves their order
to its caller. One message for each cluster would take Envoy quadratic time.
"""

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any, Final

from grpclib.server import Stream

from cilia.envoy.xds.server import AdsService, delta_response
from cilia.envoy.xds.session import SECRET, WILDCARD_TYPES, Key, Resource
from cilia.runtime.concurrency.notify import Broadcast, Wakeup

BATCH: Final = 1000


class Ads(AdsService):
    """Envoy gets an offered resource as soon as it has subscribed to it.

    Attributes:
        rejected: The resources of the batches that Envoy rejected, with its reason. It may have
            accepted some of them.
        progressed: Notified after each message from Envoy.
    """

    def __init__(self) -> None:
        super().__init__()
        self.offered: dict[Key, Resource] = {}
        self.rejected: dict[Key, str] = {}
        self.subscribed: set[Key] = set()
        self.progressed = Broadcast()
        self._types: set[str] = set()
        # Envoy does not finish its start until it has an answer of each wildcard type.
        self._unsent = defaultdict[str, set[str]](set, {kind: set() for kind in WILDCARD_TYPES})
        self._unanswered: dict[str, tuple[str, list[str]]] = {}
        self._nonces = itertools.count(1)
        self._wakeup = Wakeup()
        self._one_stream = asyncio.Lock()

    @property
    def is_settled(self) -> bool:
        """Whether Envoy has answered everything that it has subscribed to."""
        return not self._unsent and not self._unanswered

    def offer(self, changes: Mapping[Key, Resource | None]) -> None:
        """Add, replace or, with None, remove resources."""
        for key, resource in changes.items():
            if resource:
                self.offered[key] = resource
            else:
                self.offered.pop(key, None)
            if key[0] in WILDCARD_TYPES or (resource and key in self.subscribed):
                self._unsent[key[0]].add(key[1])
        self._wakeup.set()

    async def _serve(self, stream: Stream[Any, Any]) -> None:
        async with self._one_stream, asyncio.TaskGroup() as group:
            writer = group.create_task(self._write(stream))
            try:
                async for request in stream:
                    self._receive(request)
            finally:
                writer.cancel()
                self._types.clear()  # subscriptions remain, so that changes wait for the next stream
                for kind, names in self._unanswered.values():
                    self._unsent[kind].update(names)
                self._unanswered.clear()

    def _receive(self, request: Any) -> None:
        kind = request.type_url
        self._types.add(kind)
        _, names = self._unanswered.pop(request.response_nonce, ("", []))
        if request.HasField("error_detail"):
            # Envoy's message can quote the resource.
            reason = "a certificate or its key is unusable" if kind == SECRET else request.error_detail.message
            for name in names:
                self.rejected[kind, name] = reason
                self.offered.pop((kind, name), None)
        self.subscribed.difference_update((kind, name) for name in request.resource_names_unsubscribe)
        for name in request.resource_names_subscribe:
            self.subscribed.add((kind, name))
            if (kind, name) in self.offered:
                self._unsent[kind].add(name)
        self._wakeup.set()
        self.progressed.notify()

    async def _write(self, stream: Stream[Any, Any]) -> None:
        while True:
            await self._wakeup.wait()
            for response in [*self._take_responses()]:
                await stream.send_message(response)

    def _take_responses(self) -> Iterator[Any]:
        for kind in self._types & self._unsent.keys():
            names = sorted(self._unsent.pop(kind))
            for start in range(0, len(names) or 1, BATCH):
                nonce, batch = str(next(self._nonces)), names[start : start + BATCH]
                self._unanswered[nonce] = kind, batch
                # Only a wildcard type needs removals. Envoy unsubscribes from the others by itself.
                sent = (name for name in batch if kind in WILDCARD_TYPES or (kind, name) in self.offered)
                yield delta_response(kind, nonce, ((name, self.offered.get((kind, name))) for name in sent))
