"""Renews Cilia's certificates, and keeps the users and permissions of NATS up to date."""

import asyncio
import logging
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from cilia.contracts.principals import SERVERS, Principal, Role
from cilia.contracts.subjects import Subjects
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.disk import replace_file
from cilia.runtime.pki.directory import NATS_CONFIG, nats_config
from services.kubernetes.api.client import Client
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import NODES
from services.kubernetes.enrolment.certificates import Files
from services.kubernetes.enrolment.config import Config
from services.kubernetes.enrolment.members import Member, nodes_by_principal, read_member
from services.kubernetes.enrolment.secrets import Keyring, ensure_secrets

log = logging.getLogger(__name__)

RELOAD_SECONDS: Final = 1.0
"""Delay after rewriting the NATS users, per 1,000 nodes or part thereof.

A reload takes nats-server a fifth of this time. Nodes that join together share one reload.
"""


class Issuer:
    """Tracks the Secrets and Nodes. Nothing is revoked while the API server is down."""

    def __init__(self, client: Client, config: Config) -> None:
        self.nodes = Reflector(client, NODES, read_member, metadata_only=True)
        self.keyring: Keyring | None = None
        self.admitted: Mapping[Principal, Member] = {}
        self.is_serving = asyncio.Event()
        """Set once the certificates and configuration of nats-server have been written."""
        self._client, self.config = client, config
        self._members: dict[str, Member] = {}
        self._files: dict[Role, Files] = {}
        self._peers: Files = {}
        self._changed = Wakeup()

    async def refresh_credentials(self, config: Config) -> None:
        """Create or renew the Secrets and this pod's certificates, for the servers in ``config``.

        Raises:
            Unavailable: The API server does not respond, or rejects a request.
        """
        now = datetime.now(UTC)
        keyring = await ensure_secrets(self._client, config, now)
        self._peers = keyring.peer_signer.renew(Principal(Role.ETCD), self._peers, now)
        for role in (*SERVERS, Role.KEEPER):
            self._files[role] = keyring.signer.renew(Principal(role), self._files.get(role, {}), now)
            write_changed(config.directory / role, self._files[role])
        for role in SERVERS:
            write_changed(config.directory / role, {f"peers-{name}": data for name, data in self._peers.items()})
        self.config = config
        if keyring != self.keyring:
            self.keyring = keyring
            self._changed.set()

    async def sync_nats_users(self) -> None:
        """Keep one NATS user for each principal in the Secrets and for each Node's agent."""
        await self.nodes.complete.wait()
        with self.nodes.subscribe(lambda _: self._changed.set()):
            while True:
                await self._changed.wait()
                self._members |= self.nodes.objects
                await self._forget_deleted()
                if self.keyring:
                    self.admitted = nodes_by_principal(self._members.values())
                    agents = {principal: member.generation for principal, member in self.admitted.items()}
                    await asyncio.to_thread(self._write_users, {**self.keyring.generations, **agents})
                    self.is_serving.set()
                    await asyncio.sleep(RELOAD_SECONDS * (1 + len(agents) // 1000))

    async def _forget_deleted(self) -> None:
        """Remove Nodes whose deletion the API server confirms, because a list may be incomplete."""
        try:
            for name in self._members.keys() - self.nodes.objects.keys():
                if await self.nodes.is_gone(name):
                    del self._members[name]
        except Unavailable as error:
            log.warning("failed to check whether a Node was deleted, will retry: %s", error)
        if self._members.keys() - self.nodes.objects.keys():
            self._changed.set()

    def _write_users(self, generations: Mapping[Principal, str]) -> None:
        directory = self.config.directory / Role.NATS
        config = nats_config(directory, Subjects(self.config.cluster), dict(sorted(generations.items())))
        write_changed(directory, {NATS_CONFIG: msgspec.json.format(msgspec.json.encode(config), indent=1)})


def write_changed(directory: Path, files: Files) -> None:
    """Write only the files that have changed, because each write reloads nats-server."""
    directory.mkdir(parents=True, exist_ok=True)
    for name, data in files.items():
        if not (directory / name).exists() or (directory / name).read_bytes() != data:
            replace_file(directory / name, data)
