"""Emits the Kubernetes Events that ``kubectl describe`` shows, deduplicated and rate-limited."""

import asyncio
import hashlib
import logging
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from services.kubernetes.api.errors import ApiUnreachable, Conflict
from services.kubernetes.api.objects import Metadata
from services.kubernetes.api.resources import EVENTS, Resource
from services.kubernetes.api.writer import Writer

log = logging.getLogger(__name__)

MAX_WAITING: Final = 1024
MAX_MESSAGE_LENGTH: Final = 1024
MAX_NAME_LENGTH: Final = 200
"""Maximum length of the object's name within an Event's name, which is limited to 253."""
OUTAGE_RETRY_SECONDS: Final = 2.0


class Events:
    """A queue of warning Events. Each subsystem has its own, so that none can starve another.

    An Event's name is derived from its object, reason and occasion. The API server therefore
    rejects a duplicate, even from another replica.
    """

    def __init__(self, api: Writer, *, per_second: float = 10.0) -> None:
        self._api = api
        self._delay_seconds = 1 / per_second
        self._waiting: dict[tuple[str, str], dict[str, object]] = {}
        self._wakeup = Wakeup()
        self.dropped = 0
        """The number of Events that were dropped because the queue was full."""

    def warn(self, resource: Resource, about: Metadata, reason: str, message: str, *, occasion: object) -> None:
        """Queue a warning Event.

        Args:
            reason: One word in CamelCase.
            occasion: Distinguishes warnings with the same reason, such as the object's generation.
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
        """Write the queued Events, oldest first, until cancelled."""
        while True:
            while not self._waiting:
                await self._wakeup.wait()
            key, body = next(iter(self._waiting.items()))
            try:
                with suppress(Conflict):
                    await self._api.create(EVENTS, body, key[0])
            except ApiUnreachable:
                await asyncio.sleep(OUTAGE_RETRY_SECONDS)
                self._waiting[key] = self._waiting.pop(key)
                continue
            except Unavailable as error:  # such as a namespace that is being deleted
                log.warning("failed to write Event %s/%s: %s", *key, error)
            del self._waiting[key]
            await asyncio.sleep(self._delay_seconds)
