"""Emits the Kubernetes Events that ``kubectl describe`` shows, deduplicated and rate-limited."""

import asyncio
import hashlib
import logging
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from cilia.concurrency.notify import Wakeup
from cilia.errors import Unavailable
from services.kubernetes.api.errors import Away, Conflict
from services.kubernetes.api.objects import Metadata
from services.kubernetes.api.resources import EVENTS, Resource
from services.kubernetes.api.writer import Writer

log = logging.getLogger(__name__)

MAX_WAITING: Final = 1024
MAX_MESSAGE_LENGTH: Final = 1024
MAX_NAME_LENGTH: Final = 200
"""Characters of an object's name that stand in its Event's, which has 253 at most."""
AWAY_SECONDS: Final = 2.0


class Events:
    """Warnings on their way to the API server. Each room has its own, and crowds out no other.

    An Event is named after its object, reason and occasion, so that the server refuses the same a
    second time, from whichever replica.
    """

    def __init__(self, api: Writer, *, per_second: float = 10.0) -> None:
        self._api = api
        self._pause_seconds = 1 / per_second
        self._waiting: dict[tuple[str, str], dict[str, object]] = {}
        self._wakeup = Wakeup()
        self.dropped = 0
        """Events that found no room."""

    def warn(self, resource: Resource, about: Metadata, reason: str, message: str, *, occasion: object) -> None:
        """Have a warning written.

        Args:
            reason: One word in CamelCase.
            occasion: Tells it from other warnings of that reason, such as the object's generation.
        """
        digest = hashlib.sha256(f"{about.uid}/{reason}/{occasion}".encode()).hexdigest()[:16]
        name, namespace = f"{about.name[:MAX_NAME_LENGTH].rstrip('.-')}.{digest}", about.namespace or "default"
        if len(self._waiting) >= MAX_WAITING and (namespace, name) not in self._waiting:
            self.dropped += 1
            return
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        involved = {"name": about.name, "namespace": about.namespace, "uid": about.uid}
        self._waiting[namespace, name] = {
            "metadata": {"name": name, "namespace": namespace},
            "involvedObject": {"apiVersion": resource.api_version, "kind": resource.kind, **involved},
            "type": "Warning",
            "reason": reason,
            "message": message[:MAX_MESSAGE_LENGTH],
            "source": {"component": "cilia"},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        self._wakeup.set()

    async def run(self) -> None:
        """Write what waits, the oldest first, until cancelled."""
        while True:
            while not self._waiting:
                await self._wakeup.wait()
            key, body = next(iter(self._waiting.items()))
            try:
                with suppress(Conflict):
                    await self._api.create(EVENTS, body, key[0])
            except Away:
                await asyncio.sleep(AWAY_SECONDS)
                self._waiting[key] = self._waiting.pop(key)
                continue
            except Unavailable as error:  # such as a namespace that is being deleted
                log.warning("failed to write Event %s/%s: %s", *key, error)
            del self._waiting[key]
            await asyncio.sleep(self._pause_seconds)
