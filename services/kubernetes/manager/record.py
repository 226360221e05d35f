"""The record of the valid etcd cluster, which shares a ConfigMap with the clients' list of servers.

Each write names the resource version that it is based on. Two managers that both believe that they
lead can therefore never begin two epochs.
"""

import asyncio
import logging
import secrets
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

from cilia.contracts.installation import SECRET_LABELS
from cilia.contracts.servers import SERVERS_CONFIG_MAP, SERVERS_FILE, Servers
from cilia.runtime.concurrency.notify import finishes_within
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.objects import Metadata, Part
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import CONFIG_MAPS
from services.kubernetes.manager.config import Config, Ports

log = logging.getLogger(__name__)

RECORD_FILE: Final = "record.json"
ECHO_SECONDS: Final = 5.0


class Phase(StrEnum):
    """Origin of an etcd cluster that clients may not use yet, or ``ready``."""

    NEW = "new"
    REBUILT = "rebuilt"
    RESTORED = "restored"
    ADOPTED = "adopted"
    READY = "ready"


class Member(Struct, frozen=True, kw_only=True):
    """A member of etcd. It belongs to a node, and outlives that node's server pod."""

    address: str
    node: str = ""
    token: str = ""
    """Marks the data directory of this membership. An adopted member has none."""
    id: int = 0
    """etcd's ID of the member; 0 until the cluster has reported it."""
    is_learner: bool = False
    lacks_data: bool = False
    """Its node's manager finds no data of this membership, as after the node was reimaged."""


class Record(Struct, frozen=True, kw_only=True):
    """The state that managers share."""

    epoch: str
    phase: Phase
    members: tuple[Member, ...]
    deployment: str = ""
    """UID of the Deployment. Under another one, the record is out of date."""
    history: int = 0
    """Latest known history of etcd (:mod:`cilia.store.kvstore.history`)."""
    addresses: tuple[str, ...] = ()
    """Addresses of the running server pods."""
    standby: tuple[str, ...] = ()
    """Names of the server pods that need no etcd member."""
    replicas: int = 1

    @property
    def voters(self) -> tuple[str, ...]:
        """Addresses of the voting members."""
        return tuple(each.address for each in self.members if not each.is_learner)

    def member_at(self, address: str) -> Member | None:
        """Return the member on a node."""
        return next((each for each in self.members if each.address == address), None)

    def next_epoch(self, phase: Phase, *members: Member) -> "Record":
        """Return the record of an etcd cluster that replaces this one."""
        return msgspec.structs.replace(self, epoch=new_token(), phase=phase, members=members, standby=())

    def servers(self, ports: Ports) -> Servers:
        """Return the list for clients."""
        return Servers(
            epoch=self.epoch,
            nats=tuple(f"nats://{each}:{ports.nats}" for each in self.addresses),
            etcd=tuple(f"{each}:{ports.etcd}" for each in self.voters if self.phase is Phase.READY),
            issuers=tuple(f"{each}:{ports.issuer}" for each in self.addresses),
            replicas=self.replicas,
        )


def new_token() -> str:
    """Return a random name that is valid in DNS."""
    return f"e{secrets.token_hex(6)}"


class Stored(NamedTuple):
    """One version of the ConfigMap. Its record is None if it is missing or damaged."""

    record: Record | None = None
    version: str = ""
    servers: str = ""


class _ConfigMap(Part, frozen=True):
    metadata: Metadata
    data: dict[str, str] = msgspec.field(default_factory=dict)


def _read_stored(text: msgspec.Raw) -> Stored:
    found, record = msgspec.json.decode(text, type=_ConfigMap), None
    try:
        record = msgspec.json.decode(found.data.get(RECORD_FILE, ""), type=Record)
    except msgspec.DecodeError as error:
        log.error("%s in the ConfigMap %s is damaged, and will be replaced: %s", RECORD_FILE, SERVERS_CONFIG_MAP, error)
    return Stored(record, found.metadata.resource_version, found.data.get(SERVERS_FILE, ""))


class RecordStore:
    """Follows and writes the ConfigMap."""

    def __init__(self, client: Client, config: Config) -> None:
        self._client, self._config = client, config
        self._key = f"{config.namespace}/{SERVERS_CONFIG_MAP}"
        self.watch = Reflector(client, CONFIG_MAPS, _read_stored, only=self._key)

    @property
    def current(self) -> Stored:
        """The latest version that the watch has delivered."""
        return self.watch.objects.get(self._key) or Stored()

    async def write(self, base: Stored, record: Record) -> None:
        """Replace a version unless it is equal, and wait briefly for the watch to show the result.

        Raises:
            Unavailable: The API server does not respond, or has a newer version.
        """
        servers = msgspec.json.encode(record.servers(self._config.ports)).decode()
        if (record, servers) == (base.record, base.servers):
            return
        metadata = {"name": SERVERS_CONFIG_MAP, "labels": SECRET_LABELS, "resourceVersion": base.version}
        data = {RECORD_FILE: msgspec.json.encode(record).decode(), SERVERS_FILE: servers}
        body = {"apiVersion": "v1", "kind": CONFIG_MAPS.kind, "metadata": metadata, "data": data}
        method, key = ("PUT", self._key) if base.version else ("POST", f"{self._config.namespace}/")
        changed = asyncio.Event()
        with self.watch.subscribe(lambda _: changed.set(), from_now=True):
            await self._client.call(Request(method, CONFIG_MAPS.path(key), body=body), Part)
            await finishes_within(ECHO_SECONDS, changed.wait())
