"""Gives each node the TCP MD5 passwords of its own BGP sessions, from Kubernetes Secrets.

Passwords are not stored in etcd or broadcast on NATS, where read-only users could see them. Secrets
are fetched by name, so this component needs no permission to list them.
"""

import asyncio

from cilia.bus import Bus
from cilia.contracts.announcements import ANNOUNCEMENTS
from cilia.contracts.bgp import GetPasswords, Passwords
from services.kubernetes.api.client import Client
from services.kubernetes.api.secrets import SecretReader
from services.kubernetes.tables import TableStore


class BgpPasswords:
    """Handles ``kubernetes.bgp-passwords``. It follows the peerings from the first request on."""

    def __init__(self, bus: Bus, client: Client, namespace: str) -> None:
        self._secrets, self._namespace = SecretReader(client, [f"{namespace}/*"]), namespace
        self._rows = TableStore(bus, ANNOUNCEMENTS, lambda node, _: node)
        self._is_needed = asyncio.Event()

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
            key = f"{self._namespace}/{name}"
            if (secret := await self._secrets.get(key)) is None:
                passwords.missing[name] = f"there is no Secret {key}"
            elif (password := (secret.data or {}).get("password")) is None:
                passwords.missing[name] = f"the Secret {key} has no key 'password'"
            else:
                passwords.found[name] = password.decode(errors="replace")
        return passwords
