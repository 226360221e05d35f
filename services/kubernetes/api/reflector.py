"""Lists and then watches one resource kind, like client-go's reflector.

A watch resumes from the last resource version received, including bookmarks. All objects are listed
again if that version has expired, or if the API server may have changed. For example, a server that
was unreachable may have been restored from a backup. A resumed watch would then miss all events
until the server reached that resource version again.

A new list is compared with the cache. Unchanged objects trigger nothing, and missing objects are
removed after the last page.
"""

import asyncio
import logging
import math
import random
from collections.abc import AsyncIterator, Callable
from typing import Final, TypeVar

import aiohttp
import msgspec
from msgspec import Raw

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Unavailable
from services.kubernetes.api.client import JSON, Client, Request
from services.kubernetes.api.errors import ApiUnreachable, Expired, ResponseTruncated, error_of
from services.kubernetes.api.objects import Metadata, Object, Page, Part, Status, WatchEvent
from services.kubernetes.api.resources import Resource
from services.kubernetes.api.store import Store

log = logging.getLogger(__name__)

T = TypeVar("T")

FIRST_BACKOFF_SECONDS: Final = 0.1
MAX_BACKOFF_SECONDS: Final = 5.0
STABLE_WATCH_SECONDS: Final = 1.0
"""If a watch has lasted this long, the next watch starts without backoff."""
METADATA_ONLY: Final = f"{JSON};as=PartialObjectMetadata%s;g=meta.k8s.io;v=v1,{JSON}"
_OBJECT_DECODER: Final = msgspec.json.Decoder(Object)
_EVENT_DECODER: Final = msgspec.json.Decoder(WatchEvent)


class Reflector(Store[T]):
    """A store that mirrors one resource kind. The supervisor must run :meth:`run`.

    Args:
        read: Extracts the value to cache from an object's JSON, or returns None for an irrelevant
            object. It must not keep the JSON. If it fails to decode, the previous value stays.
        metadata_only: Request only the objects' metadata.
        only: ``namespace/name`` of one object to follow, or ``namespace/``; empty follows all.
        labels: A label selector.
    """

    def __init__(
        self,
        client: Client,
        resource: Resource,
        read: Callable[[Raw], T | None],
        *,
        metadata_only: bool = False,
        only: str = "",
        labels: str = "",
    ) -> None:
        super().__init__()
        self.resource = resource
        self.complete = asyncio.Event()
        """Set once the first complete list has been applied."""
        self.problem = "the first list from the API server has not completed yet"
        """Why the cache is out of date; empty if no problem is known."""
        self.lists = 0
        self._client = client
        self._read = read
        self._metadata_only = metadata_only
        namespace, _, name = only.rpartition("/")
        self._path = resource.path(f"{namespace}/")
        self._selector = {"fieldSelector": f"metadata.name={name}"} if name else {}
        self._selector |= {"labelSelector": labels} if labels else {}
        self._clock = asyncio.get_running_loop().time
        self._confirmed_at = self._opened_at = self._clock()
        self._version = ""
        """The resource version at which the next watch resumes; empty if a new list is needed."""
        self._missed_object = False

    @property
    def age_seconds(self) -> float:
        """Time since the cache was last confirmed current. For an idle kind, up to one watch
        lifetime.
        """
        return self._clock() - self._confirmed_at

    async def is_gone(self, key: str) -> bool:
        """Return True if the API server confirms that an object does not exist.

        Call this before deleting anything because an object is not in the cache. If the server has
        the object, the cache has missed it, and the kind is listed again.

        Raises:
            Unavailable: The server gave no response about this object.
        """
        if await self._client.find(Request("GET", self.resource.path(key), accept=self._accept("")), key, Part) is None:
            return key not in self.objects
        self._missed_object |= key not in self.objects
        return False

    async def run(self) -> None:
        """List and watch until cancelled."""
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            self._opened_at = math.inf
            try:
                await (self._check_resumable() if self._version and not self._missed_object else self._list())
                await self._watch()
            except Unavailable as error:
                if error.reason != self.problem:
                    log.warning("failed to list or watch %s, will retry: %s", self.resource.plural, error)
                self.problem = error.reason
                if isinstance(error, Expired | ApiUnreachable) and not isinstance(error, ResponseTruncated):
                    self._version = ""
            if self._clock() - self._opened_at >= STABLE_WATCH_SECONDS:
                backoff.reset()
            else:
                await backoff.sleep()

    async def _list(self) -> None:
        self._version, self._missed_object = "", False
        missing, query, timer = SplitDict[str, None](), {"limit": str(self._client.config.page_objects)}, TimeSlice()
        for key in self.objects:
            missing[key] = None
            await timer.maybe_yield()
        while True:
            page = await self._client.call(self._request(query, "List"), Page)
            for item in page.items or ():
                key = _metadata(item).key
                missing.take(key)
                self._store_object(key, item)
                await timer.maybe_yield()
            if not page.metadata.rest:
                break
            query = {**query, "continue": page.metadata.rest}
        for key in missing:
            self.put(key, None)
            await timer.maybe_yield()
        self._version, self._confirmed_at = page.metadata.resource_version, self._clock()
        self.lists += 1
        self.complete.set()

    async def _check_resumable(self) -> None:
        """Check that the server's resource version has not gone back, as it does after a restore.

        Numeric versions may be compared (KEP-5504). ``NotOlderThan`` cannot check this, because it
        reads the server's watch cache. Without progress notifications from etcd, that cache stays
        at the kind's last change.
        """
        request = self._request({"limit": "1"}, "List")
        now = (await self._client.call(request, Page)).metadata.resource_version
        if now.isdecimal() and self._version.isdecimal() and int(now) < int(self._version):
            raise Expired(str(request), Status(message=f"the resource version went back from {self._version} to {now}"))

    async def _watch(self) -> None:
        seconds = math.ceil(self._client.config.watch_seconds * random.uniform(0.5, 1))
        query = {"watch": "1", "allowWatchBookmarks": "1", "resourceVersion": self._version}
        request, time_slice = self._request(query | {"timeoutSeconds": str(seconds)}, "", seconds), TimeSlice()
        async with self._client.open(request) as body:
            self._opened_at, config = self._clock(), self._client.config
            if self.age_seconds < config.watch_seconds + config.request_seconds:  # otherwise wait for an event
                self.problem = ""
            async for line in _read_lines(body):
                self._apply_event(request, line)
                self.problem, self._confirmed_at = "", self._clock()
                await time_slice.maybe_yield()
        self.problem, self._confirmed_at = "", self._clock()

    def _apply_event(self, request: Request, line: bytes) -> None:
        try:
            event = _EVENT_DECODER.decode(line)
            if event.type == "ERROR":
                raise error_of(str(request), msgspec.json.decode(event.object, type=Status))
        except msgspec.DecodeError as error:
            raise Expired(str(request), Status(message=f"failed to decode a watch event: {error}")) from error
        metadata = _metadata(event.object)
        if event.type == "DELETED":
            self.put(metadata.key, None)
        elif event.type != "BOOKMARK":
            self._store_object(metadata.key, event.object)
        self._version = metadata.resource_version

    def _store_object(self, key: str, text: Raw) -> None:
        try:
            found = self._read(text)
        except msgspec.DecodeError as error:
            log.error("failed to decode %s %s, ignoring this update: %s", self.resource.kind, key, error)
        else:
            self.put(key, found)

    def _request(self, query: dict[str, str], shape: str, seconds: float = 0.0) -> Request:
        return Request("GET", self._path, query | self._selector, accept=self._accept(shape), lasts_seconds=seconds)

    def _accept(self, shape: str) -> str:
        return METADATA_ONLY % shape if self._metadata_only else JSON


def _metadata(text: Raw) -> Metadata:
    try:
        return _OBJECT_DECODER.decode(text).metadata
    except msgspec.DecodeError as error:
        raise Expired("an object", Status(message=f"failed to decode its metadata: {error}")) from error


async def _read_lines(body: aiohttp.StreamReader) -> AsyncIterator[bytes]:
    """Yield complete lines of any length. An incomplete last line is dropped."""
    rest = b""
    async for data in body.iter_any():
        *lines, rest = (rest + data).split(b"\n")
        for line in filter(None, lines):
            yield line
