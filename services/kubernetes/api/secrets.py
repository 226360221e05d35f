"""Reads Secrets by name. No other Secret is received, and RBAC can grant single names."""

import asyncio
from collections.abc import Collection
from typing import Final

import msgspec

from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.objects import Object
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import SECRETS

CACHE_SECONDS: Final = 10.0
EVERY_SECRET: Final = "*"


class ApiSecret(Object, frozen=True):
    """A Secret as the API server returns it."""

    data: dict[str, bytes] | None = None


class SecretReader:
    """Reads the Secrets of one feature. Each feature has its own reader, with its own cache.

    Args:
        readable: The feature's Secrets, each ``namespace/name``, ``namespace/*`` or EVERY_SECRET.
    """

    def __init__(self, client: Client, readable: Collection[str]) -> None:
        self._client, self._readable = client, readable
        self._cache: dict[str, tuple[float, ApiSecret | None]] = {}
        self._fetching = asyncio.Lock()

    def may_read(self, key: str) -> bool:
        """Return True if a Secret belongs to this feature. Only such a Secret may be requested."""
        return any(each in self._readable for each in (key, f"{key.partition('/')[0]}/*", EVERY_SECRET))

    def reflector(self, key: str) -> Reflector[ApiSecret]:
        """Return a reflector of one Secret. It needs the RBAC verbs get, list and watch."""
        assert self.may_read(key), key
        return Reflector(self._client, SECRETS, msgspec.json.Decoder(ApiSecret).decode, only=key)

    async def get(self, key: str) -> ApiSecret | None:
        """Return a recent copy of a Secret, or None if it is absent. It needs only the verb get."""
        assert self.may_read(key), key
        async with self._fetching:
            now = asyncio.get_running_loop().time()
            self._cache = {name: each for name, each in self._cache.items() if each[0] + CACHE_SECONDS > now}
            if key not in self._cache:
                self._cache[key] = now, await self._client.find(Request("GET", SECRETS.path(key)), key, ApiSecret)
            return self._cache[key][1]
