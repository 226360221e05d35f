"""Background tasks that renew Cilia's certificates, and update access to NATS and etcd.

They run in the certificate issuer, and keep the users and permissions of both servers up to date.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from cilia.contracts.principals import SERVERS, Principal, Role
from cilia.contracts.subjects import Subjects
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.disk import replace_file
from cilia.runtime.pki.directory import NATS_CONFIG, nats_config
from cilia.store.kvstore import EtcdConfig
from cilia.store.kvstore.errors import KvstoreError
from cilia.store.kvstore.users import enforce_permissions
from services.kubernetes.api.client import Client
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import NODES
from services.kubernetes.enrolment.certificates import Files
from services.kubernetes.enrolment.config import Config
from services.kubernetes.enrolment.etcd.membership import connect_membership
from services.kubernetes.enrolment.members import Member, nodes_by_principal, read_member
from services.kubernetes.enrolment.secrets import Keyring, ensure_secrets, record_members

log = logging.getLogger(__name__)

MEMBERS_SECONDS: Final = 5.0
"""Interval at which etcd's member list is checked."""
RELOAD_SECONDS: Final = 1.0
"""Delay after rewriting the NATS users, per 1,000 nodes or part thereof.

A reload takes nats-server a fifth of this time. Nodes that join together share one reload.
"""


class Issuer:
    """Loops that track the Secrets and Nodes. Nothing is revoked while the API server is down.

    Args:
        is_pinned: etcd runs in other pods, and gets its certificates through Secrets.
    """

    def __init__(self, client: Client, config: Config, *, is_pinned: bool = True) -> None:
        self.nodes = Reflector(client, NODES, read_member, metadata_only=True)
        self.keyring: Keyring | None = None
        self.admitted: Mapping[Principal, Member] = {}
        self.is_serving = asyncio.Event()
        """Set once the certificates and configuration of nats-server have been written."""
        self._client, self.config = client, config
        self._members: dict[str, Member] = {}
        self._files: dict[Role, Files] = {}
        self._peers: Files = {}
        self._is_pinned = is_pinned
        self._changed = Wakeup()

    @property
    def _etcd(self) -> EtcdConfig:
        return EtcdConfig(endpoints=self.config.etcd_endpoints, tls=self.config.directory / Role.KEEPER)

    async def sync_credentials(self) -> None:
        """Create and renew the Secrets and this pod's own certificates, until cancelled."""
        refresh = partial(self.refresh_credentials, self.config)
        await _run_periodically("renew the certificates", refresh, self.config.refresh_seconds)

    async def refresh_credentials(self, config: Config) -> None:
        """Create or renew the Secrets and this pod's certificates, for the servers in ``config``.

        Raises:
            Unavailable: The API server does not respond, or rejects a request.
        """
        now = datetime.now(UTC)
        keyring = await ensure_secrets(self._client, config, now, is_pinned=self._is_pinned)
        self._peers = keyring.peers or keyring.peer_signer.renew(Principal(Role.ETCD), self._peers, now)
        servers = (Role.NATS,) if self._is_pinned else SERVERS
        for role in (*servers, Role.KEEPER):
            self._files[role] = keyring.signer.renew(Principal(role), self._files.get(role, {}), now)
            write_changed(config.directory / role, self._files[role])
        for role in servers:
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

    async def sync_etcd_users(self) -> None:
        """Maintain the components' users and roles in etcd, also after etcd has lost its data."""
        await self.is_serving.wait()
        await _run_periodically(
            "update etcd's users",
            lambda: enforce_permissions(self._etcd, self.config.cluster),
            self.config.refresh_seconds,
        )

    async def sync_etcd_members(self) -> None:
        """Record etcd's members, and promote learners (:mod:`.etcd`)."""

        async def check() -> None:
            members = await etcd.members()
            # Record first: an unrecorded member cannot restart without a quorum of the others.
            urls = (each.peer_url for each in members)
            await record_members(self._client, self.config.namespace, urls, cluster=self.config.cluster)
            for member in members:
                if member.is_learner:
                    await etcd.promote(member)
                    log.info("promoted the etcd member at %s from learner to voting member", member.peer_url)

        await self.is_serving.wait()
        async with connect_membership(self._etcd) as etcd:
            await _run_periodically("update etcd's members", check, MEMBERS_SECONDS)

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


async def _run_periodically(description: str, act: Callable[[], Awaitable[None]], period_seconds: float) -> None:
    """Run an action periodically, and retry with backoff after a failure."""
    backoff = Backoff(0.2, 5.0)
    while True:
        try:
            await act()
        except (KvstoreError, Unavailable) as error:  # also a user that another issuer has just added
            log.warning("failed to %s, will retry: %s", description, error)
            await backoff.sleep()
        else:
            backoff.reset()
            await asyncio.sleep(period_seconds)


def write_changed(directory: Path, files: Files) -> None:
    """Write only the files that have changed, because each write reloads nats-server."""
    directory.mkdir(parents=True, exist_ok=True)
    for name, data in files.items():
        if not (directory / name).exists() or (directory / name).read_bytes() != data:
            replace_file(directory / name, data)
