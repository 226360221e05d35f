"""Export of one kind: each object is compared with what it should be, and written if it differs."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.writer import Writer
from services.kubernetes.exports.desired import Body, Exported, digest_of


class Rate:
    """Turns at even distances; none is saved up."""

    def __init__(self, per_second: float) -> None:
        self._seconds = 1 / per_second
        self._next = 0.0

    async def wait(self) -> None:
        """Wait for a turn."""
        now = asyncio.get_running_loop().time()
        turn = max(now, self._next)
        self._next = turn + self._seconds
        await asyncio.sleep(turn - now)


class NotYet(Exception):
    """A row that an object is made of is still on its way."""


@dataclass(frozen=True, slots=True)
class Export:
    """Objects of a kind.

    Attributes:
        desired: Gives the object of a key, None if there should be none; or raises NotYet.
    """

    present: Reflector[Exported]
    desired: Callable[[str], Body | None]

    async def look(self, api: Writer, rate: Rate, key: str) -> bool:
        """Bring an object to what it should be; tell whether that is known.

        Raises:
            Unavailable: The server refused, or has another version than we know.
        """
        try:
            if self._differs(key):
                await rate.wait()
                if self._differs(key):  # still: a short-lived pod may have gone meanwhile
                    await self._write(api, key)
        except NotYet:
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
