"""Gives each node the TCP MD5 passwords of its own BGP sessions, from Kubernetes Secrets.

Passwords are not stored in etcd or broadcast on NATS, where read-only users could see them. Secrets
are fetched by name, so this component needs no permission to list them.
"""

import asyncio
import math
from typing import Final, NamedTuple

from cilia.bus import Bus
from cilia.contracts.announcements import ANNOUNCEMENTS
from cilia.contracts.bgp import GetPasswords, Passwords
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import SECRETS
from services.kubernetes.tables import TableStore

CACHE_SECONDS: Final = 10.0


class _Secret(Part, frozen=True):
    data: dict[str, bytes] | None = None


class _Cached(NamedTuple):
    password: str = ""
    problem: str = ""
    expires: float = -math.inf


class BgpPasswords:
    """Handles ``kubernetes.bgp-passwords``. It follows the peerings from the first request on."""

    def __init__(self, bus: Bus, client: Client, namespace: str) -> None:
        self._client, self._namespace = client, namespace
        self._rows = TableStore(bus, ANNOUNCEMENTS, lambda node, _: node)
        self._is_needed = asyncio.Event()
        self._cache: dict[str, _Cached] = {}
        self._fetching = asyncio.Lock()

    async def run(self) -> None:
        """Follow the table until cancelled."""
        await self._is_needed.wait()
        await self._rows.run()

    async def get(self, request: GetPasswords) -> Passwords:
        """Return the passwords that the node's peerings name, as far as those are known.

        Raises:
            Unavailable: The API server does not respond, or refuses.
        """
        self._is_needed.set()
        row, passwords = self._rows.objects.get(request.node), Passwords()
        for name in {each.options.secret for each in row.peerings} - {""} if row else ():
            found = await self._read(name)
            (passwords.missing if found.problem else passwords.found)[name] = found.problem or found.password
        return passwords

    async def _read(self, name: str) -> _Cached:
        async with self._fetching:
            now = asyncio.get_running_loop().time()
            self._cache = {key: each for key, each in self._cache.items() if each.expires > now}
            if name not in self._cache:
                self._cache[name] = (await self._fetch(name))._replace(expires=now + CACHE_SECONDS)
            return self._cache[name]

    async def _fetch(self, name: str) -> _Cached:
        key = f"{self._namespace}/{name}"
        try:
            secret = await self._client.call(Request("GET", SECRETS.path(key)), _Secret)
        except NotFound as error:
            if error.status.details.name != name:  # a proxy's response
                raise
            return _Cached(problem=f"there is no Secret {key}")
        if not secret.data or "password" not in secret.data:
            return _Cached(problem=f"the Secret {key} has no key 'password'")
        return _Cached(secret.data["password"].decode(errors="replace"))
