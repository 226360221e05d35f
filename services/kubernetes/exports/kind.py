"""Creates, updates and deletes the Kubernetes objects that show Cilia's state in kubectl.

Each instance handles one kind, such as CiliumEndpoint, and writes at a limited rate.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Generic, TypeVar

from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.writer import Writer
from services.kubernetes.exports.desired import Body, ExportedObject, digest_of

T = TypeVar("T", bound=ExportedObject)


class RateLimiter:
    """A rate limiter with even spacing and no burst."""

    def __init__(self, per_second: float) -> None:
        self._seconds = 1 / per_second
        self._next = 0.0

    async def wait(self) -> None:
        """Wait until the next write is allowed."""
        now = asyncio.get_running_loop().time()
        turn = max(now, self._next)
        self._next = turn + self._seconds
        await asyncio.sleep(turn - now)


class RowPending(Exception):
    """A table row that an exported object depends on has not arrived yet."""


@dataclass(frozen=True, slots=True)
class KindExporter(Generic[T]):
    """The actual and the desired objects of one kind.

    Attributes:
        desired: Returns the object for a key, or None if none should exist. It may raise
            RowPending.
    """

    present: Reflector[T]
    desired: Callable[[str], Body | None]

    async def reconcile(self, api: Writer, rate: RateLimiter, key: str) -> bool:
        """Reconcile an object. Return False if its desired state is not known yet.

        Raises:
            Unavailable: The API server rejected the write, or the cached version is outdated.
        """
        try:
            if self._differs(key):
                await rate.wait()
                if self._differs(key):  # check again: the pod may have been deleted during the wait
                    await self._write(api, key)
        except RowPending:
            return False
        return True

    def _differs(self, key: str) -> bool:
        found, wanted = self.present.objects.get(key), self.desired(key)
        if found is None:
            return wanted is not None
        return bool(found.digest) and (wanted is None or found.digest != digest_of(wanted))

    async def _write(self, api: Writer, key: str) -> None:
        resource, found, wanted = self.present.resource, self.present.objects.get(key), self.desired(key)
        namespace, _, name = key.rpartition("/")
        if wanted is not None:
            known = {"name": name, "namespace": namespace} | (
                {"resourceVersion": found.metadata.resource_version} if found else {}
            )
            body = wanted | {"metadata": wanted["metadata"] | known}
            await (api.replace(resource, key, body) if found else api.create(resource, body, namespace))
        elif found is not None:
            with suppress(NotFound):  # Kubernetes' collector was faster
                await api.delete(resource, found.metadata)
