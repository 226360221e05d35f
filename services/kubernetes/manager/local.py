"""Starts and stops this pod's etcd and NATS, as the record says."""

import asyncio
import logging
import shutil
import time
from contextlib import aclosing
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.contracts.principals import Role
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.disk import replace_file, sync_files
from services.kubernetes.enrolment.issuer import Issuer, write_changed
from services.kubernetes.manager.context import Context, reconcile
from services.kubernetes.manager.probes import Health, Probes
from services.kubernetes.manager.record import Member, Phase, Record, new_token

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 2.0
RENEW_SECONDS: Final = 60.0
"""Interval at which the Secrets and this pod's certificates are checked."""
HUNG_SECONDS: Final = 90.0
"""An etcd that responds to no probe for this long is restarted."""
SUCCESSOR_SECONDS: Final = 10.0
"""A terminating pod stops if a hand-over has been impossible for this long."""
_NATS_CONFIG: Final = """include nats.conf
host: "{address}"
port: {port}
http: "{monitor}"
max_payload: 8MB
ping_interval: "2s"
ping_max: 2
cluster {cluster}
"""
STOP_SECONDS: Final = 30.0
POLL_SECONDS: Final = 0.1


class LocalServers:
    """The etcd member and the NATS server of this pod."""

    def __init__(self, context: Context, issuer: Issuer) -> None:
        self._context, self._config, self._issuer = context, context.config, issuer
        self._etcd = ServerProcess(self._config.directory / Role.ETCD)
        self._nats = ServerProcess(self._config.directory / Role.NATS)
        self._data = DataDirectory(self._config.state_directory)
        self._probes = Probes(self._config)
        self._health, self._responded_at = Health(), time.monotonic()
        self._renew_at = 0.0

    async def run(self) -> None:
        """Follow the record until cancelled. The servers keep running afterwards."""
        async with aclosing(self._probes):
            await reconcile("run etcd and NATS", self._step, CHECK_SECONDS, self._context.records.watch)

    def problem(self) -> str:
        """Return why this pod is not ready. Drains and rollouts wait until it has joined etcd."""
        record = self._context.records.current.record
        if record is None or not self._issuer.is_serving.is_set():
            return "the list of servers, the Secrets and the Nodes have not been loaded yet"
        if record.phase is not Phase.READY:
            return f"the {record.phase} etcd cluster is being prepared"
        if self._config.replica in record.standby:
            return ""
        if self._config.ipv4 not in record.voters:
            return "this node has not joined etcd yet"
        return "" if self._health.has_leader else "this node's etcd member is down, or has no quorum"

    async def hand_over(self) -> None:
        """Wait until the leader has removed this pod's member, if another pod can replace it.

        Otherwise the member stays, and the next pod on this node continues with its data.
        """
        context, possible_at = self._context, time.monotonic()
        while (record := context.records.current.record) and self._config.ipv4 in record.voters:
            staying = {each.metadata.name for each in context.servers if each.is_staying}
            if staying and self._config.replica not in staying and self._health.has_leader:
                possible_at = time.monotonic()
            elif time.monotonic() - possible_at > SUCCESSOR_SECONDS:
                log.info("no other pod can take over etcd's member, so its data stays on this node")
                return
            await asyncio.sleep(0.2)

    async def _step(self) -> None:
        stored = self._context.records.current
        if (record := stored.record) is None:
            return
        member = record.member_at(self._config.ipv4)
        is_restoring = record.phase is Phase.RESTORED and member and not self._data.belongs_to(member.token)
        if self._data.has_snapshot and not is_restoring:
            log.warning("replacing etcd with the snapshot that 'cilia restore' has unpacked on this node")
            own = Member(address=self._config.ipv4, token=new_token())
            await self._context.records.write(stored, record.next_epoch(Phase.RESTORED, own))
            return
        await self._check_etcd(record)
        if self._nats.running != record.epoch:
            # Both servers reload their certificates, and must not get the new epoch's name.
            await asyncio.gather(self._etcd.stop(), self._nats.stop())
        await self._renew_certificates(record)
        self._run_nats(record)
        if member is None:
            await self._etcd.stop()
            return
        lacks_data = not await self._run_etcd(record, member)
        if lacks_data != member.lacks_data:
            members = (replace(each, lacks_data=lacks_data) if each == member else each for each in record.members)
            await self._context.records.write(stored, replace(record, members=tuple(members)))
            if lacks_data:
                log.warning("%s has lost the data of this node's etcd member", self._config.state_directory)

    async def _check_etcd(self, record: Record) -> None:
        address, is_running = self._config.ipv4, bool(self._etcd.running)
        self._health = (await self._probes.probe(record.epoch, [address] if is_running else [])).get(address, Health())
        if self._health.responds or not is_running:
            self._responded_at = time.monotonic()
        elif time.monotonic() - self._responded_at > HUNG_SECONDS:
            log.warning("restarting etcd, because it has not responded for %d s", HUNG_SECONDS)
            name, self._responded_at = self._etcd.running, time.monotonic()
            await self._etcd.stop()
            self._etcd.run(name, "--initial-cluster-state=existing")

    async def _renew_certificates(self, record: Record) -> None:
        config = self._config.issuer(record.servers(self._config.ports))
        if config != self._issuer.config or time.monotonic() >= self._renew_at:
            await self._issuer.refresh_credentials(config)
            self._renew_at = time.monotonic() + RENEW_SECONDS
            await self._issuer.is_serving.wait()

    def _run_nats(self, record: Record) -> None:
        address, ports, directory = self._config.ipv4, self._config.ports, self._config.directory / Role.NATS
        files = {"ca_file": "peers-ca.crt", "cert_file": "peers-tls.crt", "key_file": "peers-tls.key"}
        cluster = {
            "name": f"cilia-{record.epoch}",  # NATS refuses routes from a cluster with another name
            "host": address,
            "port": ports.nats_routes,
            "routes": [f"nats://{each}:{ports.nats_routes}" for each in record.addresses if each != address],
            "ping_interval": "2s",
            "ping_max": 2,
            "tls": {"timeout": 10, **{key: str(directory / name) for key, name in files.items()}},
        }
        formatted = msgspec.json.format(msgspec.json.encode(cluster).decode())
        text = _NATS_CONFIG.format(
            address=address, port=ports.nats, monitor=self._config.nats_monitor, cluster=formatted
        )
        write_changed(directory, {"server.conf": text.encode()})
        self._nats.run(record.epoch)

    async def _run_etcd(self, record: Record, member: Member) -> bool:
        """Run this node's member. Return False if its data is missing."""
        is_founder, is_restored = record.phase in (Phase.NEW, Phase.REBUILT), record.phase is Phase.RESTORED
        may_be_empty = is_founder or member.is_learner
        if not self._data.belongs_to(member.token) and (may_be_empty or is_restored):
            await self._etcd.stop()
            await asyncio.to_thread(self._data.prepare, member.token, from_snapshot=is_restored)
        if not (self._data.belongs_to(member.token) and (may_be_empty or self._data.has_data)):
            # A voter that forgets its log breaks Raft. The leader removes it, and adds a learner.
            await self._etcd.stop()
            return False
        peers = ",".join(f"{each.address}={self._config.peer_url(each.address)}" for each in record.members)
        self._etcd.run(
            member.token or record.epoch,
            f"--initial-cluster={peers}",
            f"--initial-cluster-token={record.epoch}",
            f"--initial-cluster-state={'new' if is_founder else 'existing'}",
        )
        return True


class DataDirectory:
    """The directory. It may be changed only while etcd is stopped.

    - ``member``: etcd's own files.
    - ``token``: names the membership to which they belong (:attr:`~.record.Member.token`).
    - ``member.previous``: the files of the membership before it.
    - ``restored``: a snapshot that ``cilia restore`` has unpacked.
    """

    def __init__(self, path: Path) -> None:
        self._member, self._token, self._restored = path / "member", path / "token", path / "restored"

    @property
    def has_data(self) -> bool:
        """Whether etcd has written its log."""
        return (self._member / "wal").is_dir()

    @property
    def has_snapshot(self) -> bool:
        """Whether a restore is waiting."""
        return self._restored.is_dir()

    def belongs_to(self, token: str) -> bool:
        """Return True if the directory was prepared for a membership, or that one was adopted."""
        return not token or (self._token.exists() and self._token.read_bytes() == token.encode())

    def prepare(self, token: str, *, from_snapshot: bool) -> None:
        """Set the present data aside, and give the directory to a new membership. Blocks."""
        if self.has_data:
            previous = self._member.with_suffix(".previous")
            shutil.rmtree(previous, ignore_errors=True)
            self._member.rename(previous)
        shutil.rmtree(self._member, ignore_errors=True)
        replace_file(self._token, token.encode())
        if from_snapshot:
            self._restored.rename(self._member)
        sync_files([self._token])


class ServerProcess:
    """The etcd or nats-server of this pod.

    The servers keep running while the manager restarts, because their orders stay in these files:

    - ``wanted``: ``run NAME`` or ``stop NAME``; any change stops the running process.
    - ``arguments``: further arguments for the next start, one per line.
    - ``current``: the script's copy of ``wanted``, once it has stopped the previous process.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory / "control"

    @property
    def running(self) -> str:
        """The name under which the server is ordered to run; empty if it is not."""
        order, _, name = self._read("wanted").partition(" ")
        return name if order == "run" else ""

    def run(self, name: str, *arguments: str) -> None:
        """Keep the server running. Another name restarts it, but other arguments do not."""
        write_changed(self._directory, {"arguments": "\n".join(arguments).encode(), "wanted": f"run {name}".encode()})

    async def stop(self) -> None:
        """Stop the server, and wait until it has exited.

        Raises:
            Unavailable: Its container does not confirm that.
        """

        async def confirmation() -> None:
            while self._read("current") != self._read("wanted"):  # noqa: ASYNC110 - another container writes it
                await asyncio.sleep(POLL_SECONDS)

        if self.running:
            write_changed(self._directory, {"wanted": f"stop {new_token()}".encode()})
        if not await finishes_within(STOP_SECONDS, confirmation()):
            raise Unavailable(f"the container {self._directory.parent.name}", "it has not stopped its server")

    def _read(self, name: str) -> str:
        try:
            return (self._directory / name).read_text().strip()
        except FileNotFoundError:
            return ""
